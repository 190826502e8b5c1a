#!/bin/bash
# Collects data of a node for a monitoring system, also when the daemon does not answer.
# alone
# Wait until the containers of other scripts are removed.
until [ -z "$(rswarm ps --all --quiet)" ]; do sleep 0.2; done
before=$(rswarm info --format '{{.Containers}}')
rswarm create --name fn-box busybox:1.35 >/dev/null
echo "$(($(rswarm info --format '{{.Containers}}') - before)) more"
rswarm system info --format '{{.Driver}}'
rswarm -v | cut -d ' ' -f 1
rswarm run -d --name fn-asleep busybox:1.35 sleep 1000 >/dev/null
rswarm pause fn-asleep >/dev/null
rswarm system df --format '{{.Type}} {{.Active}}' | grep Containers
rswarm rm -f fn-box fn-asleep >/dev/null
rswarm -H unix:///run/none.sock version --format '{{.Server.Version}}' 2>&1 | grep -m 1 -v '^still waiting'
#> 1 more
#> overlay2
#> rswarm
#> Containers 1
#> error: cannot connect to the daemon at /run/none.sock: No such file or directory (os error 2)
