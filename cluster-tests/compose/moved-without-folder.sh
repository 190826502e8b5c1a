# A path that was missing when its project moved is created in the new place.
# variant: one node
echo '{"services":{"web":{"environment":["NAME=$COMPOSE_PROJECT_NAME-web"],"image":"$REGISTRY/web:${TAG:-1}","restart":"unless-stopped","volumes":["./data:/data"]}},"volumes":{}}' > compose.yaml
docker compose up -d
echo '{"services":{"web":{"environment":["NAME=$COMPOSE_PROJECT_NAME-web"],"image":"$REGISTRY/web:${TAG:-1}","restart":"unless-stopped","volumes":["./storage:/data"]}},"volumes":{}}' > compose.yaml
docker compose down
mv -T data storage
docker compose up -d
docker compose down
mkdir ../moved && cp -a $PWD ../moved && cd ../moved/* && rm -r $OLDPWD
docker compose up -d
echo '{"services":{"web":{"environment":["NAME=$COMPOSE_PROJECT_NAME-web"],"image":"$REGISTRY/web:${TAG:-1}","restart":"unless-stopped","volumes":["./data:/data"]}},"volumes":{}}' > compose.yaml
docker compose up -d
