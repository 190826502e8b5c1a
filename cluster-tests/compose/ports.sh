# A new port answers, but the container is not recreated. A second project needs the port, and asks the registry.
# variant: one node
echo '{"services":{"web":{"image":"$REGISTRY/web:1","restart":"unless-stopped","environment":["NAME=$COMPOSE_PROJECT_NAME-web"],"volumes":[]}},"volumes":{}}' > compose.yaml
docker compose up -d
echo '{"services":{"web":{"image":"$REGISTRY/web:1","restart":"unless-stopped","environment":["NAME=$COMPOSE_PROJECT_NAME-web"],"volumes":[],"ports":["8080:80"]}},"volumes":{}}' > compose.yaml
docker compose up -d
docker compose -p staging up -d
docker compose down
push web:1 5
docker compose -p staging up -d
