# Do not use Debian 12: with its Patroni, a primary that was cut off can take the lock from its successor.
FROM debian:13-slim
RUN mkdir -p /etc/postgresql-common/createcluster.d \
    && echo 'create_main_cluster = false' > /etc/postgresql-common/createcluster.d/none.conf \
    && apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl etcd-client etcd-server jq patroni pgbackrest postgresql-17 python3-etcd \
    && rm -r /var/lib/apt/lists /etc/pgbackrest.conf \
    && install -d -o postgres -g postgres /data
COPY pgbackrest.conf /etc/pgbackrest/
COPY --chmod=755 bin /usr/local/bin
ENV PATH=/usr/lib/postgresql/17/bin:$PATH PATRONICTL_CONFIG_FILE=/etc/patroni/config.yml PGBACKREST_STANZA=shop
USER postgres
CMD ["patroni", "/etc/patroni/config.yml"]
