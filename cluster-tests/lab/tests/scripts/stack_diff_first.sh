#!/bin/sh
# Checks for differences first, and deploys the stack only if there are any.
cat > compose.yml <<'YAML'
services:
  web:
    image: busybox:1.35
    command: sleep ${TIME:-1000}
    environment: {ZONE: "${ZONE:-a}"}
    stop_grace_period: 1s
YAML
rswarm stack diff -c compose.yml sd | grep -e '^[+~-]'
echo "exit code of a pipe, so ask again"
rswarm stack diff -c compose.yml sd >/dev/null; echo "$?"
rswarm stack deploy -c compose.yml sd >/dev/null 2>&1
rswarm stack diff -c compose.yml sd; echo "$?"
TIME=2000 ZONE=b rswarm stack deploy --dry-run -c compose.yml sd; echo "$?"
rswarm stack diff -c compose.yml sd >/dev/null && echo "nothing was changed"
rswarm stack rm --detach=false sd >/dev/null
#> + network sd_default
#> + service sd_web
#> exit code of a pipe, so ask again
#> 8
#> Nothing would change
#> 0
#> ~ service sd_web
#>     TaskTemplate.ContainerSpec.Args: ["sleep","1000"] -> ["sleep","2000"]
#>     TaskTemplate.ContainerSpec.Env: - ZONE=a
#>     TaskTemplate.ContainerSpec.Env: + ZONE=b
#> 0
#> nothing was changed
