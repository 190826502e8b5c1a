#!/bin/bash
# Deploys a stack twice with Docker's own client, and removes it.
set -euo pipefail
export DOCKER_HOST=unix:///run/rswarm/docker.sock
echo one >motd
cat >stack.yml <<'YML'
version: "3.8"
services:
  web:
    image: busybox:1.35
    command: httpd -f -p 80 -h /www
    configs: [motd]
    deploy: {replicas: 2, update_config: {order: start-first, monitor: 300ms}}
  once:
    image: busybox:1.35
    command: sleep 1000
    stop_grace_period: 1s
configs:
  motd: {file: ./motd}
YML
deploy() { docker stack deploy --resolve-image never -c stack.yml dks 2>/dev/null | sort; }
tasks() { docker stack ps --format '{{.ID}}' dks | sort; }
deploy
until [ "$(docker stack services --format '{{.Replicas}}' dks | sort | xargs)" = "1/1 2/2" ]; do sleep 0.2; done
before=$(tasks)
deploy >/dev/null
[ "$before" = "$(tasks)" ] && echo the same tasks
docker stack ls --format '{{.Name}} {{.Services}}' | grep dks
rswarm stack services --format '{{.Name}}' dks | sort
docker config inspect --format '{{printf "%s" .Spec.Data}}' dks_motd | head -1
docker stack rm dks >/dev/null 2>&1
while [ -n "$(rswarm stack ps -q dks 2>/dev/null)" ]; do sleep 0.2; done
docker network ls --filter name=dks -q | wc -l
#> Creating config dks_motd
#> Creating network dks_default
#> Creating service dks_once
#> Creating service dks_web
#> the same tasks
#> dks 2
#> dks_once
#> dks_web
#> one
#> 0
