#!/bin/bash
# Lists the running services for a spreadsheet.
set -euo pipefail
rswarm service create -d --name inv-web --label owner=ann --env MODE=prod --publish 18085:80 --replicas 2 \
  busybox:1.35 httpd -f -p 80 >/dev/null
rswarm service create -d --name inv-agent --label owner=bob --mode global busybox:1.35 sleep 1000 >/dev/null
rswarm service ls --format json | jq -r 'select(.Name | startswith("inv-")) | [.Name, .Mode, .Ports] | @csv' | sort
rswarm service inspect inv-web | jq -r '.[0].Spec | .Labels.owner, .TaskTemplate.ContainerSpec.Env[0], .Mode.Replicated.Replicas'
rswarm service inspect inv-web inv-agent | jq -c 'map({(.Spec.Name): (.Endpoint.Ports // [] | map(.PublishedPort))}) | add'
rswarm service inspect -f '{{range .Endpoint.Ports}}{{.PublishedPort}}->{{.TargetPort}}{{end}} {{index .Spec.Labels "owner"}}' inv-web
rswarm node ls --format '{{json .}}' | jq -r '[.Status, .Availability, .ManagerStatus] | join(" ")'
rswarm service ls -q -f label=owner=ann | xargs rswarm service rm | wc -l
rswarm service rm inv-agent
#> "inv-agent","global",""
#> "inv-web","replicated","*:18085->80/tcp"
#> ann
#> MODE=prod
#> 2
#> {"inv-web":[18085],"inv-agent":[]}
#> 18085->80 ann
#> Ready Active Leader
#> 1
#> inv-agent
