#!/bin/bash
# A broken release must stop the pipeline, even though its containers restart repeatedly.
cat > compose.yml <<'YAML'
services:
  worker:
    image: busybox:1.35
    command: sh -c 'echo no config; exit 4'
    deploy:
      restart_policy: {delay: 100ms, max_attempts: 2}
YAML
for try in 1 2; do
  rswarm stack deploy -c compose.yml broken >out.log 2>err.log
  echo "try $try: exit code $?"
  grep '^error' err.log
done
grep -o 'attempts.*' err.log
grep -c 'no config' <(rswarm service logs broken_worker 2>&1)
rswarm stack rm broken >/dev/null
#> try 1: exit code 1
#> error: task broken_worker.1 failed: non-zero exit (4)
#> try 2: exit code 1
#> error: task broken_worker.1 failed: non-zero exit (4)
#> attempts (--restart-max-attempts) are used up
#> 3
