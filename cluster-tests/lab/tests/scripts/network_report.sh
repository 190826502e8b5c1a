#!/bin/bash
# Checks from a temporary container which services can reach each other.
set -euo pipefail
rswarm network create -d overlay --attachable --subnet 10.77.0.0/24 --label env=test nr-back >/dev/null
rswarm service create --quiet --name nr-api --network nr-back busybox:1.35 httpd -f -p 80 -h /www >/dev/null
rswarm network inspect -f '{{range .IPAM.Config}}{{.Subnet}}{{end}} {{.Driver}} {{.Scope}} {{.Attachable}}' nr-back
until rswarm exec nr-api netstat -ltn | grep -q ':80 '; do sleep 0.1; done
rswarm run --rm --network nr-back busybox:1.35 wget -qO- http://nr-api/
rswarm network ls --filter label=env=test --format '{{.Name}}'
rswarm network rm nr-back >/dev/null 2>&1 || echo "in use: $?"
rswarm service rm nr-api >/dev/null
until rswarm network rm nr-back 2>/dev/null; do sleep 0.2; done
#> 10.77.0.0/24 overlay swarm true
#> it works
#> nr-back
#> in use: 4
#> nr-back
