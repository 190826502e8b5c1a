#!/bin/sh
# Watches events, and later lists past ones.
set -e
since=$(date +%s)
rswarm events --filter container=ev-job --filter event=die --format '{{.Actor.Attributes.name}} ended with {{.Actor.Attributes.exitCode}}' > died &
watcher=$!
sleep 1
rswarm run --name ev-job busybox:1.35 sh -c 'exit 3' || true
until grep . died; do sleep 0.1; done
kill $watcher
rswarm rm ev-job >/dev/null
rswarm events --since "$since" --until 0s --filter container=ev-job --format '{{.Action}} {{.Actor.Attributes.image}}'
rswarm service create --detach --name ev-web --replicas 0 busybox:1.35 sleep 1000 >/dev/null 2>&1
rswarm service update --detach --env-add A=1 --replicas 1 ev-web >/dev/null 2>&1
rswarm service rm ev-web >/dev/null
rswarm events --since "$since" --until 0s --filter type=service --filter service=ev-web --filter event=create --filter event=remove \
  --format '{{.Type}} {{.Action}} {{.Scope}} {{.Actor.Attributes.name}}'
rswarm events --since "$since" --until 0s --filter service=ev-web --filter event=update --format json | grep -c '"replicas.new":"1"'
#> ev-job ended with 3
#> create busybox:1.35
#> start busybox:1.35
#> die busybox:1.35
#> destroy busybox:1.35
#> service create swarm ev-web
#> service remove swarm ev-web
#> 1
