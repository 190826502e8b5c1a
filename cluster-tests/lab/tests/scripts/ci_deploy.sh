#!/bin/bash
# Last stage of a CI pipeline: deploys the new version and shows the running tasks.
set -euo pipefail
export TAG=1.35 GREETING=hello
cat > compose.yml <<'YAML'
services:
  api:
    image: busybox:${TAG:?no tag}
    command: sh -c 'echo "$$WORD, world"; exec sleep 1000'
    environment:
      WORD: ${GREETING}
    deploy:
      replicas: 2
      labels: {team: blue}
YAML
if ! rswarm stack deploy --with-registry-auth --prune -c compose.yml ci >deploy.log 2>&1; then
  cat deploy.log
  exit 1
fi
grep '^Creating' deploy.log
rswarm stack services --format '{{.Name}} {{.Replicas}} {{.Image}}' ci
GREETING=goodbye rswarm stack deploy -c compose.yml ci 2>/dev/null | cut -d' ' -f1-3
rswarm stack deploy -c compose.yml ci >/dev/null 2>&1 && echo "and back"
rswarm service logs --raw ci_api 2>/dev/null | sort | uniq -c | awk '{ print $2, $3 }'
rswarm stack rm --detach=false ci | tail -n 1
#> Creating network ci_default
#> Creating service ci_api
#> ci_api 2/2 busybox:1.35
#> Updating service ci_api
#> and back
#> goodbye, world
#> hello, world
#> Removing network ci_default
