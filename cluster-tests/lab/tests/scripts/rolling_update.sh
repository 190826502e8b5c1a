#!/bin/bash
# Updates a service task by task, shows the progress, and rolls the service back.
set -euo pipefail
rswarm service create --quiet --name roll --replicas 2 --update-monitor 500ms --rollback-monitor 500ms \
  --stop-grace-period 1s --env VERSION=1 busybox:1.35 sleep 1000 >/dev/null
rswarm service update --detach --update-parallelism 1 --env-add VERSION=2 roll >/dev/null
while :; do
  state=$(rswarm service inspect --format '{{.UpdateStatus.State}}' roll)
  case $state in
    completed) break ;;
    paused) rswarm service ps roll; exit 1 ;;
  esac
  sleep 0.2
done
version() { rswarm service inspect -f '{{range .Spec.TaskTemplate.ContainerSpec.Env}}{{println .}}{{end}}' roll | sed '/^$/d'; }
version
rswarm service rollback --quiet roll >/dev/null
version
rswarm service update --quiet --force roll
rswarm service ps --filter desired-state=running -q roll | wc -l
rswarm service rm roll >/dev/null
#> VERSION=2
#> VERSION=1
#> roll
#> 2
