#!/bin/bash
# Restarts the containers of a service directly, for example after a change to a mounted file.
set -euo pipefail
rswarm service create --quiet --name rip --restart-condition none --stop-grace-period 1s busybox:1.35 \
  sh -c 'echo "started with $(cat /count 2>/dev/null | wc -l)"; echo x >> /count; exec sleep 1000' >/dev/null
for id in $(rswarm ps -q --filter label=com.docker.swarm.service.name=rip); do
  before=$(rswarm inspect -f '{{.State.StartedAt}}' "$id")
  rswarm restart "$id" >/dev/null
  after=$(rswarm inspect -f '{{.State.StartedAt}}' "$id")
  [[ $after > $before ]] && echo "restarted"
done
rswarm service ls --filter name=rip --format '{{.Replicas}}'
rswarm service logs --raw rip
rswarm service rm rip
#> restarted
#> 1/1
#> started with 0
#> started with 1
#> rip
