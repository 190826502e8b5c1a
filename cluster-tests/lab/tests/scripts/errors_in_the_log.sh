#!/bin/bash
# Counts the errors of the last minutes for a monitoring system.
rswarm service create -d --name shop --restart-condition none busybox:1.35 \
  sh -c 'echo "INFO start"; echo "ERROR db: timeout" >&2; echo "ERROR db: refused" >&2; echo "WARN slow"' >/dev/null
# Wait for both lines, because stdout and stderr of the container arrive separately.
until [ "$(rswarm service logs shop 2>&1 | grep -c -e WARN -e refused)" = 2 ]; do sleep 0.2; done
echo "errors: $(rswarm service logs --since 5m shop 2>&1 | grep -c ERROR)"
rswarm service logs --raw --no-trunc shop 2>/dev/null | grep -v INFO
rswarm service logs --timestamps shop 2>&1 | grep -c "^$(date -u +%Y)-[0-9-]*T[0-9:.]*Z shop\.1\."
if rswarm service logs --since 2001-01-01 nosuchservice >/dev/null 2>&1; then echo found; else echo "exit code $?"; fi
rswarm service rm shop
#> errors: 2
#> WARN slow
#> 4
#> exit code 3
#> shop
