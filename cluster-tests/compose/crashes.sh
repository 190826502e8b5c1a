# A container returns after each crash, and only the third one is a finding.
# variant: one node
echo '{"services":{"web":{"image":"$REGISTRY/web:1","restart":"unless-stopped","environment":["NAME=$COMPOSE_PROJECT_NAME-web"],"volumes":[]}},"volumes":{}}' > compose.yaml
docker compose up -d
crash
crash
docker compose up -d
crash
docker compose up -d
