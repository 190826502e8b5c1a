#!/bin/bash
# Runs containers with Docker's own client: output, input, exit codes, files and a terminal.
set -uo pipefail
export DOCKER_HOST=unix:///run/rswarm/docker.sock
docker run --rm busybox:1.35 sh -c 'echo out; echo err >&2; exit 3' 2>err; echo "code $?, $(cat err)"
echo typed | docker run --rm -i busybox:1.35 cat
docker run --rm busybox:1.35 /no/such/program >/dev/null 2>&1; echo "code $?"
docker run -d --name dkr-box -p 18091:80 -e COLOUR=red --label owner=ann busybox:1.35 \
  sh -c 'echo begun; exec httpd -f -p 80 -h /www' >/dev/null
docker ps --filter name=dkr-box --format '{{.Names}} {{.Image}} {{.State}}'
until [ -n "$(docker logs dkr-box)" ]; do sleep 0.1; done
docker logs dkr-box
docker exec dkr-box sh -c 'echo $COLOUR; exit 7'; echo "code $?"
echo data | docker exec -i dkr-box cat
docker exec dkr-box nothing >/dev/null 2>&1; echo "code $?"
echo hello >file
docker cp file dkr-box:/tmp/copied >/dev/null 2>&1
docker exec dkr-box cat /tmp/copied
docker cp dkr-box:/tmp/copied back >/dev/null 2>&1
cat back
docker inspect --format '{{.State.Running}} {{.Config.Labels.owner}}' dkr-box
docker port dkr-box 80/tcp | head -1
mkfifo quiet
script -qec "docker run --rm -it busybox:1.35 sh -c 'tty >/dev/null && echo a terminal'" /dev/null 0<>quiet | tr -d '\r'
rswarm ps --filter name=dkr-box --format '{{.Names}}'
docker stop -t 1 dkr-box
docker wait dkr-box >/dev/null
docker start dkr-box
docker rm -f dkr-box
docker inspect dkr-box 2>&1 | tail -1
docker run -d --name dkr-lends -p 18092-18094:80 --ipc shareable busybox:1.35 sleep 1000 >/dev/null
docker port dkr-lends 80/tcp | head -1
joined=$(docker run --rm --ipc container:dkr-lends busybox:1.35 readlink /proc/self/ns/ipc)
[ "$joined" = "$(docker exec dkr-lends readlink /proc/self/ns/ipc)" ] && echo "the same shared memory"
docker rm -f dkr-lends >/dev/null
rswarm image inspect --format '{{json .ID}}' busybox:1.35 | cut -c1-8
true
#> out
#> code 3, err
#> typed
#> code 127
#> dkr-box busybox:1.35 running
#> begun
#> red
#> code 7
#> data
#> code 127
#> hello
#> hello
#> true ann
#> 0.0.0.0:18091
#> a terminal
#> dkr-box
#> dkr-box
#> dkr-box
#> dkr-box
#> Error: No such object: dkr-box
#> 0.0.0.0:18092
#> the same shared memory
#> "sha256:
