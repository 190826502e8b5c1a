#!/bin/bash
# Waits for the end of a container that restarts several times, and shows its final state.
rswarm run -d --name ru-box --restart on-failure:2 busybox:1.35 sh -c 'echo try; exit 4' >/dev/null
until [ "$(rswarm inspect -f '{{.State.Status}}' ru-box)" = exited ]; do sleep 0.02; done
rswarm inspect --format '{{.RestartCount}} restarts, code {{.State.ExitCode}}' ru-box
rswarm logs ru-box | sort | uniq -c | tr -s ' '
rswarm update --restart=no ru-box
rswarm start -a ru-box
echo "code $?"
rswarm rm ru-box
#> 2 restarts, code 4
#>  3 try
#> ru-box
#> try
#> code 4
#> ru-box
