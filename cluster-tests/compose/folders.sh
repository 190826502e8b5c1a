# Typed commands use the folders that they find. Only an automatic restart waits for a missing one.
# variant: one node
echo '{"services":{"web":{"image":"$REGISTRY/web:1","restart":"unless-stopped","environment":["NAME=$COMPOSE_PROJECT_NAME-web"],"volumes":["./data:/data","/srv/media:/media"]}},"volumes":{}}' > compose.yaml
docker compose up -d
rm -rf data; mkdir data
docker compose restart
docker compose down -v
rm -rf data
docker compose up -d
docker compose up -d
echo '{"services":{"web":{"image":"$REGISTRY/web:1","restart":"unless-stopped","environment":["NAME=$COMPOSE_PROJECT_NAME-web"],"volumes":["./data:/data","inner:/data/inner"]}},"volumes":{"inner":{}}}' > compose.yaml
docker compose up -d
docker compose -p staging up -d
docker compose -p staging down
rm -rf data
crash
