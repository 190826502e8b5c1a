#!/bin/sh
# Adds replicas to a service, relative to its current number.
set -e
rswarm service create -q --name sbh busybox:1.35 sleep 1000 >/dev/null
now=$(rswarm service inspect --format '{{.Spec.Mode.Replicated.Replicas}}' sbh)
rswarm service scale sbh=$((now + 2)) 2>/dev/null
rswarm service ls --filter name=sbh --format '{{.Name}}: {{.Replicas}}'
rswarm service scale sbh=0 sbh-none=1 2>&1 | grep -e ' scaled to ' -e '^error'
rswarm service rm sbh
#> sbh scaled to 3
#> sbh: 3/3
#> sbh scaled to 0
#> error: service "sbh-none" not found
#> sbh
