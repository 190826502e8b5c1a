#!/bin/sh
# Starts a database for tests and waits until it is healthy.
set -eu
db=$(rswarm run -d --name hw-db --health-cmd 'test -e /ready' --health-interval 200ms busybox:1.35 \
  sh -c 'sleep 1; echo ready; touch /ready; exec sleep 1000')
tries=0
until [ "$(rswarm inspect --format '{{.State.Health.Status}}' "$db")" = healthy ]; do
  tries=$((tries + 1))
  if [ "$tries" -gt 150 ]; then rswarm logs "$db"; exit 1; fi
  sleep 0.2
done
rswarm logs hw-db
rswarm ps --filter name=hw-db --filter health=healthy --format '{{.Names}} {{.Status}}' | sed 's/Up .* (/Up (/'
rswarm rm -f hw-db
#> ready
#> hw-db Up (healthy)
#> hw-db
