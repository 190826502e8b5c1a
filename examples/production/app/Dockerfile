FROM debian:13-slim
RUN apt-get update \
    && apt-get install -y --no-install-recommends curl python3-psycopg python3-redis python3-waitress \
    && rm -r /var/lib/apt/lists
COPY shop.py /app/
USER www-data
ENTRYPOINT ["python3", "-u", "/app/shop.py"]
