#!/bin/bash
# Command line as management panels generate it: every flag is set, even to its default value.
set -euo pipefail
printf 'from=file\nowner=file\n' >labels
rswarm run --name=gl-box --hostname=gl1 --user=0:0 --env='A=b c' --env=PATH=/bin:/usr/bin --volume=gl-data:/data --workdir=/tmp \
  --network=bridge --publish=:18311:80 --expose=443 --restart=no --label-file labels --label='owner=ann lee' --log-driver=json-file \
  --log-opt max-size=1m --runtime=runc --memory=64m --memory-reservation=32m --shm-size=16m --cap-drop=ALL --cap-add=CHOWN \
  --security-opt=no-new-privileges:true --tmpfs /run:rw,noexec,nosuid,size=4m --tmpfs /work:exec,uid=33,mode=1777 \
  --ulimit nofile=100:200 --pids-limit 50 --init --stop-timeout=1 --cpus=.5 --detach=true --cidfile id busybox:1.35 sleep 1000 >/dev/null
rswarm exec gl-box sh -c 'hostname; pwd; ulimit -n; grep NoNewPrivs /proc/self/status | tr "\t" " "
  stat -c "%a %u" /work; cp /bin/busybox /work/echo; /work/echo runs; cp /bin/busybox /run/echo; /run/echo runs 2>&1 || echo "code $?"'
rswarm inspect --format '{{.Config.Labels.from}} {{.Config.Labels.owner}} {{.HostConfig.MemoryReservation}}' gl-box
rswarm port gl-box 80 | head -n 1
rswarm run --cidfile id busybox:1.35 true 2>/dev/null || echo "code $?"
rswarm rm --force "$(cat id)" >/dev/null
rswarm volume rm gl-data
rswarm run -d -P --expose 8080 --name gl-all busybox:1.35 sleep 1000 >/dev/null
rswarm port gl-all 8080 | head -n 1 | sed 's/[0-9]*$/PORT/'
rswarm update --memory 32m gl-all
rswarm run --rm --link gl-all:db busybox:1.35 sh -c 'echo "$DB_PORT_8080_TCP_PORT"'
rswarm run --rm --mount dst=/m,volume-opt=type=tmpfs,volume-opt=device=tmpfs busybox:1.35 grep -c ' /m tmpfs ' /proc/mounts
rswarm rm -f gl-all
#> gl1
#> /tmp
#> 100
#> NoNewPrivs: 1
#> 1777 33
#> runs
#> sh: /run/echo: Permission denied
#> code 126
#> file ann lee 33554432
#> 0.0.0.0:18311
#> code 125
#> gl-data
#> 0.0.0.0:PORT
#> gl-all
#> 8080
#> 1
#> gl-all
