# A service waits for the disk that it has used.
# variant: one node
echo '{"services":{"web":{"image":"$REGISTRY/web:1","restart":"unless-stopped","environment":["NAME=$COMPOSE_PROJECT_NAME-web"],"volumes":["/srv/disk/data:/data"]}},"volumes":{}}' > compose.yaml
docker compose up -d
docker compose stop
umount /srv/disk
docker compose up -d --wait-timeout 3
mount --bind /srv/.disk /srv/disk; docker compose up -d
