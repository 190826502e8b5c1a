# A dollar sign that begins no variable is text, and `top` works.
# variant: one node
echo '{"services":{"web":{"image":"$REGISTRY/web:1","restart":"unless-stopped","environment":["NAME=$COMPOSE_PROJECT_NAME-web"],"volumes":[],"labels":["price=5$"]}},"volumes":{}}' > compose.yaml
docker compose up -d
echo '{"services":{"web":{"image":"$REGISTRY/web:1","restart":"unless-stopped","environment":["NAME=$COMPOSE_PROJECT_NAME-web"],"volumes":[]}},"volumes":{}}' > compose.yaml
docker compose up -d
docker compose top
