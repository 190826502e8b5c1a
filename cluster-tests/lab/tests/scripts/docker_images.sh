#!/bin/sh
# Manages images with Docker's own client: tags, history, and saving and loading an archive.
set -eu
export DOCKER_HOST=unix:///run/rswarm/docker.sock
docker tag busybox:1.35 di-copy:7
docker image inspect --format '{{.Os}} {{len .RootFS.Layers}}' di-copy:7
docker history --quiet --no-trunc di-copy:7 | head -n 1 | cut -c1-7
docker save -o copy.tar di-copy:7
tar tf copy.tar | grep -c '^manifest.json$'
docker rmi di-copy:7 | cut -d' ' -f1,2
docker load -q -i copy.tar
docker rmi di-copy:7 >/dev/null
#> linux 1
#> sha256:
#> 1
#> Untagged: di-copy:7
#> Loaded image: di-copy:7
