# A database may leave its data, but never runs twice on it.
# variant: one node
echo '{"services":{"db":{"image":"$REGISTRY/postgres:1","restart":"unless-stopped","environment":["NAME=$COMPOSE_PROJECT_NAME-db"],"volumes":["rows:/var/lib/postgresql/data"]}},"volumes":{"rows":{}}}' > compose.yaml
docker compose up -d
echo '{"services":{"db":{"image":"$REGISTRY/postgres:1","restart":"unless-stopped","environment":["NAME=$COMPOSE_PROJECT_NAME-db"],"volumes":["./db:/var/lib/postgresql/data"]}},"volumes":{}}' > compose.yaml
docker compose up -d
docker compose -p staging up -d
mv /srv/shop /srv/store && cd /srv/store
docker compose up -d
mv db pg && sed -i 's|./db:|./pg:|' compose.yaml
docker compose up -d
mv pg db && sed -i 's|./pg:|./db:|' compose.yaml
mv /srv/store /srv/shop && cd /srv/shop
mkdir /srv/ci && cp -a /srv/shop /srv/ci && cd /srv/ci/shop
docker compose up -d
