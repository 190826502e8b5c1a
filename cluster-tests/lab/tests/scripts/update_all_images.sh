#!/bin/bash
# Restarts all services of a team, one after the other.
set -euo pipefail
for name in uai-a uai-b; do
  rswarm service create -d --name $name --label team=red --update-monitor 200ms --stop-grace-period 1s busybox:1.35 sleep 1000 >/dev/null
done
rswarm service ls -f label=team=red --format '{{.Name}} {{.Image}}' | sort | while read -r name image; do
  rswarm service update --quiet --force --image "$image" "$name" </dev/null
done
rswarm service ls -q --filter label=team=red | xargs -n 1 rswarm service inspect -f '{{.Spec.Name}} {{.Spec.TaskTemplate.ForceUpdate}}' | sort
rswarm service ls --filter label=team=red --format '{{.Name}}' | xargs rswarm service rm | sort
#> uai-a
#> uai-b
#> uai-a 1
#> uai-b 1
#> uai-a
#> uai-b
