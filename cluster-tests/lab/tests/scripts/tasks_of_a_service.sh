#!/bin/bash
# Lists the node and the container of each task.
set -euo pipefail
rswarm service create -q --name tos --replicas 2 busybox:1.35 sleep 1000 >/dev/null
for task in $(rswarm service ps -q --no-trunc --filter desired-state=running tos); do
  rswarm inspect --format '{{.Status.State}} {{.DesiredState}} {{.Spec.ContainerSpec.Image}}' "$task" | cut -d@ -f1
  container=$(rswarm inspect -f '{{.Status.ContainerStatus.ContainerID}}' "$task")
  rswarm inspect -f '{{.State.Running}} {{.Config.Image}}' "$container" | cut -d@ -f1
done
node=$(rswarm inspect --type task "$(rswarm service ps -q tos | head -n 1)" | jq -r '.[0].NodeID')
rswarm inspect "$node" tos | jq -r '.[] | .Description.Hostname // .Spec.Name' | sed "s/$(hostname)/HOST/"
rswarm inspect tos nosuchthing >/dev/null || echo "exit code $?"
rswarm service rm tos
#> running running busybox:1.35
#> true busybox:1.35
#> running running busybox:1.35
#> true busybox:1.35
#> HOST
#> tos
#> exit code 3
#> tos
