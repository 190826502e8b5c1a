# An upgrade does not wait for the backup of a folder that was deleted while its container ran.
# variant: backup target
echo '{"services":{"web":{"environment":["NAME=$COMPOSE_PROJECT_NAME-web"],"image":"$REGISTRY/web:${TAG:-1}","restart":"unless-stopped","volumes":["./data:/data"]}},"volumes":{}}' > compose.yaml
echo TAG=2 > .env
docker compose up -d
mkdir /srv/clone && cp compose.yaml /srv/clone && rm -r $PWD && mv /srv/clone $PWD
docker compose up -d
docker compose down
rm -r data
docker compose create && docker compose start
