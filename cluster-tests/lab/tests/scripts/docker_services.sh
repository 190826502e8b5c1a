#!/bin/bash
# Manages a service with Docker's own client, from its creation to its removal. rswarm's command line must show the
# same.
set -euo pipefail
export DOCKER_HOST=unix:///run/rswarm/docker.sock
docker node ls --format '{{.Status}} {{.Availability}} {{.ManagerStatus}}'
docker info --format '{{.Swarm.LocalNodeState}} {{.Swarm.ControlAvailable}}'
docker network create -d overlay --attachable dk-net >/dev/null
echo hunter2 | docker secret create dk-pw - >/dev/null
docker service create --quiet --name dk-web --replicas 2 --network dk-net --secret dk-pw --env A=1 --limit-memory 64m \
  --publish 18090:80 --no-resolve-image busybox:1.35 httpd -f -p 80 -h /www >/dev/null
docker service ls --filter name=dk-web --format '{{.Name}} {{.Mode}} {{.Replicas}} {{.Ports}}'
docker service ps --filter desired-state=running --format '{{.Name}} {{.DesiredState}}' dk-web | sort
docker service create --detach --name dk-web --no-resolve-image busybox:1.35 2>&1 | grep -o 'already exists' || true
docker secret rm dk-pw 2>&1 | grep -o 'in use' || true
docker service update --quiet --env-add B=2 dk-web >/dev/null
# The order of the variables is random, because Docker's client does not sort them.
rswarm service inspect --format '{{range .Spec.TaskTemplate.ContainerSpec.Env}}{{.}} {{end}}' dk-web | xargs -n1 | sort | xargs
rswarm service update --quiet --endpoint-prefer local dk-web >/dev/null
docker service scale --detach dk-web=1 >/dev/null
docker service inspect --format '{{.Spec.Mode.Replicated.Replicas}}' dk-web
rswarm service inspect --format '{{.Spec.EndpointSpec.Prefer}}' dk-web
docker service rollback --detach dk-web >/dev/null
docker service inspect --format '{{.Spec.Mode.Replicated.Replicas}}' dk-web
docker service update --detach --network-add bridge dk-web >/dev/null
docker service inspect --format '{{json .Spec.TaskTemplate.Networks}}' dk-web | grep -o '"bridge"'
docker service update --detach --network-rm bridge dk-web >/dev/null
docker service inspect --format '{{len .Spec.TaskTemplate.Networks}}' dk-web
docker service inspect dk-none 2>&1 | grep -o 'no such service: dk-none' || true
docker service rm dk-web
docker secret rm dk-pw >/dev/null
docker network rm dk-net
#> Ready Active Leader
#> active true
#> dk-web replicated 2/2 *:18090->80/tcp
#> dk-web.1 Running
#> dk-web.2 Running
#> already exists
#> in use
#> A=1 B=2
#> 1
#> local
#> 2
#> "bridge"
#> 1
#> no such service: dk-none
#> dk-web
#> dk-net
