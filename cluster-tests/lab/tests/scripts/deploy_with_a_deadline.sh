#!/bin/sh
# Deploys with a time limit, so that a hanging deployment fails.
rswarm service create --name slow --health-cmd false --health-interval 60s --timeout 3s busybox:1.35 sleep 1000 2>err.log >/dev/null
echo "exit code $?"
grep -c 'still waiting after' err.log | sed 's/[1-9]/told meanwhile/'
grep -o 'error: .*continues:' err.log
rswarm service rm slow
#> exit code 1
#> told meanwhile
#> error: not running within --timeout; the cluster continues:
#> slow
