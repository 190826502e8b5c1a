# A folder follows its project even if the first deploy after the move does not mount it.
# variant: one node
echo '{"services":{"web":{"environment":["NAME=$COMPOSE_PROJECT_NAME-web"],"image":"$REGISTRY/web:${TAG:-1}","restart":"unless-stopped","volumes":["./data:/data"]}},"volumes":{}}' > compose.yaml
docker compose up -d
echo '{"services":{"web":{"environment":["NAME=$COMPOSE_PROJECT_NAME-web"],"image":"$REGISTRY/web:${TAG:-1}","restart":"unless-stopped","volumes":["files:/data"]}},"volumes":{"files":{}}}' > compose.yaml
docker compose up -d
docker compose down
mkdir ../moved && cp -a $PWD ../moved && cd ../moved/* && rm -r $OLDPWD
docker compose up -d
echo '{"services":{"web":{"environment":["NAME=$COMPOSE_PROJECT_NAME-web"],"image":"$REGISTRY/web:${TAG:-1}","restart":"unless-stopped","volumes":["./data:/data"]}},"volumes":{}}' > compose.yaml
docker compose up -d
