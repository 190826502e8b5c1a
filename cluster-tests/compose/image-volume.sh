# A new image's VOLUME costs a container neither its files nor a later restart, and an interrupted update fails no start.
# variant: one node
echo '{"services":{"db":{"image":"$REGISTRY/postgres:${DB_TAG:-moved}","restart":"unless-stopped","environment":["NAME=$COMPOSE_PROJECT_NAME-db"],"volumes":["./db:/var/lib/postgresql/data"]}},"volumes":{}}' > compose.yaml
docker compose up -d
docker compose restart
echo DB_TAG=1 > .env
docker compose up -d
reboot
docker compose restart
docker compose up -d
echo DB_TAG=2 > .env
docker compose up -d
crash
docker compose stop
docker compose start
