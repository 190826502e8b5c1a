#!/bin/bash
# Drains this machine before a kernel update, and activates it again.
# alone
set -euo pipefail
node=$(rswarm info --format '{{.Swarm.NodeID}}')
rswarm service create -d --name maint --replicas 2 --stop-grace-period 1s busybox:1.35 sleep 1000 >/dev/null
while [ "$(rswarm service ls --filter name=maint --format '{{.Replicas}}')" != 2/2 ]; do sleep 0.2; done
rswarm node update --availability drain "$node" >/dev/null
while [ -n "$(rswarm ps -q --filter name=maint)" ]; do sleep 0.2; done
rswarm node inspect --format '{{.Spec.Availability}} {{.Status.State}}' self
rswarm service ps --filter desired-state=running --format '{{.CurrentState}}' maint | cut -d' ' -f1 | uniq
rswarm node update --availability active "$node" >/dev/null
until [ "$(rswarm service ps -f desired-state=running --format '{{.CurrentState}}' maint | grep -c ^Running)" = 2 ]; do sleep 0.2; done
echo back
rswarm service rm maint
#> drain ready
#> Pending
#> back
#> maint
