#!/bin/sh
# Checks whether objects exist, with filters for the start, the end or the whole of their name, and for images.
set -e
rswarm run -d --name fp-web busybox:1.35 sleep 1000 >/dev/null
rswarm run -d --name fp-web-2 busybox:1.35 sleep 1000 >/dev/null
for name in '^fp-web$' '^/fp-web$' 'fp-web' 'fp-.*2$' '^web' '^/fp'; do
  echo "$name: $(rswarm ps --filter "name=$name" --format '{{.Names}}' | sort | tr '\n' ' ')"
done
[ "$(rswarm ps -q -f 'name=^fp-we$')" ] || echo absent
rswarm pause fp-web-2 >/dev/null
rswarm ps --filter name=fp- --format '{{.State}}' | sort
rswarm volume create fp-volume >/dev/null
rswarm volume ls -q --filter name='^fp-.*e$'
rswarm volume rm fp-volume >/dev/null
rswarm network create fp-net >/dev/null
rswarm network ls --filter name='^fp-' --format '{{.Name}}'
rswarm network rm fp-net >/dev/null
rswarm commit --change 'LABEL stage=build' fp-web fp-image:build >/dev/null
rswarm images --filter label=stage=build --format '{{.Repository}}:{{.Tag}}'
rswarm images --filter since=busybox:1.35 'fp-*' --format '{{.Tag}}'
rswarm images --filter before=busybox:1.35 --filter until=1s -q 'fp-*' | wc -l
rswarm rmi fp-image:build >/dev/null
rswarm rm -f fp-web fp-web-2 >/dev/null
#> ^fp-web$: fp-web 
#> ^/fp-web$: fp-web 
#> fp-web: fp-web fp-web-2 
#> fp-.*2$: fp-web-2 
#> ^web: 
#> ^/fp: fp-web fp-web-2 
#> absent
#> paused
#> running
#> fp-volume
#> fp-net
#> fp-image:build
#> build
#> 0
