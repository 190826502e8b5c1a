#!/bin/bash
# Small chaos test: the service must recover, whatever happens to its container.
set -euo pipefail
rswarm service create -d --name heal --restart-delay 100ms --stop-grace-period 1s busybox:1.35 \
  sh -c 'trap "echo reloaded" HUP; echo began; while :; do sleep 0.1; done' >/dev/null
running() { rswarm ps -q --no-trunc --filter name=heal.1; }
another() { local id; until id=$(running) && [ -n "$id" ] && [ "$id" != "$1" ]; do sleep 0.1; done; echo "$id"; }
first=$(another none)
until rswarm logs "$first" | grep -q began; do sleep 0.1; done
rswarm kill -s HUP "heal.1.$first" >/dev/null
until rswarm logs "${first:0:12}" | grep reloaded; do sleep 0.1; done
rswarm kill "$first" >/dev/null
second=$(another "$first")
rswarm inspect -f '{{.State.Status}} {{.State.ExitCode}}' "$first"
rswarm rm -f "$second" >/dev/null
third=$(another "$second")
rswarm inspect --type container "$second" >/dev/null 2>&1 || echo "gone: $?"
rswarm stop -t 0 "$third" >/dev/null
another "$third" >/dev/null
until rswarm service ls --filter name=heal --format '{{.Replicas}}' | grep -q 1/1; do sleep 0.1; done
rswarm service ps --format '{{.CurrentState}}' heal | cut -d' ' -f1 | sort | uniq -c | awk '{ print $1, $2 }'
rswarm service rm heal
#> reloaded
#> exited 137
#> gone: 3
#> 3 Failed
#> 1 Running
#> heal
