#!/bin/bash
# Removes a stack and waits, because its ports are needed again immediately.
set -eu
printf 'services:\n  web:\n    image: busybox:1.35\n    command: httpd -f -p 80\n    stop_grace_period: 1s\n    ports: ["18086:80"]\n' |
  rswarm stack deploy --detach -c - sg >/dev/null
rswarm stack ls --format '{{.Name}} {{.Services}}' | grep '^sg '
rswarm stack rm sg >/dev/null
while rswarm stack ps sg >/dev/null 2>&1; do sleep 0.2; done
rswarm stack ps sg || echo "exit code $?"
rswarm stack rm sg 2>&1
# Containers that do not want to stop are waited for too.
cat >stubborn.yml <<'YAML'
services:
  web:
    image: busybox:1.35
    command: sh -c "trap '' TERM; while true; do sleep 0.2; done"
    stop_grace_period: 1s
YAML
rswarm stack deploy --quiet -c stubborn.yml sg >/dev/null 2>&1
rswarm ps --filter name=sg_web --format '{{.State}}'
rswarm stack rm --detach=false sg >/dev/null
rswarm ps --quiet --filter name=sg_web
#> sg 1
#> exit code 3
#> Nothing found in stack: sg
#> running
