#!/bin/sh
# Loop that waits until a service runs.
rswarm service create --detach --name wfs --publish published=18087,target=80 busybox:1.35 httpd -f -p 80 -h /www >/dev/null
while ! rswarm service ls --filter name=wfs | grep -q '1/1'; do sleep 0.2; done
while ! curl -fs --max-time 1 http://127.0.0.1:18087/; do sleep 0.2; done
rswarm service ls --filter name=wfs --format 'table {{.Name}}\t{{.Replicas}}\t{{.Ports}}'
rswarm service create --name other --publish 18087:80 busybox:1.35 2>&1 | grep '^error' | sed 's/(.*)/(ID)/'
rswarm service rm wfs
#> it works
#> NAME      REPLICAS   PORTS
#> wfs       1/1        *:18087->80/tcp
#> error: port 18087/tcp is already published by service "wfs" (ID)
#> wfs
