# A new port answers, but the container is not recreated.
# variant: one node
echo '{"services":{"web":{"image":"$REGISTRY/web:1","restart":"unless-stopped","environment":["NAME=$COMPOSE_PROJECT_NAME-web"],"volumes":[]}},"volumes":{}}' > compose.yaml
docker compose up -d
echo '{"services":{"web":{"image":"$REGISTRY/web:1","restart":"unless-stopped","environment":["NAME=$COMPOSE_PROJECT_NAME-web"],"volumes":[],"ports":["8080:80"]}},"volumes":{}}' > compose.yaml
docker compose up -d
