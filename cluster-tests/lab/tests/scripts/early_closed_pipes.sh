#!/bin/bash
# A reader that closes the pipe early must not make a script with `pipefail` fail.
set -euo pipefail
rswarm service create -d --name chatty busybox:1.35 sh -c 'seq 1 20000; exec sleep 1000' >/dev/null
until rswarm service logs --tail 1 --raw chatty 2>/dev/null | grep -q 20000; do sleep 0.2; done
rswarm service logs --raw chatty | head -n 2
rswarm service ls --format json | head -c 1
echo
rswarm service inspect chatty | head -n 1
rswarm service ls | awk 'NR == 1 { print $2; exit }'
rswarm logs "$(rswarm ps -q -f name=chatty)" | sed 1q
rswarm service rm chatty >/dev/null
#> 1
#> 2
#> {
#> [
#> NAME
#> 1
