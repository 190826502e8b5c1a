#!/bin/bash
# A pipeline goes by the exit code of a release: 0 only if what was released is what runs.
cat >good.yml <<'YAML'
services:
  web:
    image: busybox:1.35
    command: sleep 1000
    environment: {RELEASE: "1"}
    stop_grace_period: 1s
    deploy:
      update_config: {order: start-first, failure_action: rollback, monitor: 1s}
YAML
unhealthy='{test: ["CMD", "false"], interval: 100ms, retries: 1}'
sed "s/RELEASE: \"1\"/RELEASE: \"2\"/; s/^    command/    healthcheck: $unhealthy\n&/" good.yml >sick.yml
sed 's/start-first/stop-first/' sick.yml >sick_stop_first.yml
deploy() {
  rswarm stack deploy --quiet --resolve-image never -c "$1.yml" gate 2>"$1.log"
  echo "$1: $?"
}
state() { rswarm service inspect --format '{{.UpdateStatus.State}}' gate_web 2>/dev/null; }
release() { rswarm service inspect --format '{{index .Spec.TaskTemplate.ContainerSpec.Env 0}}' gate_web; }

deploy good
# Nobody reads what the command prints: it comes to look at the service when everything is over.
mkfifo pipe
exec 3<>pipe
head -c 65536 /dev/zero >&3
deploy sick >pipe &
until [ "$(state)" = rollback_completed ]; do sleep 0.05; done
exec 4<pipe 3>&-
grep -ao 'sick: .*' <&4
grep -o 'service rolled back: update rolled back due to failure' sick.log
release
deploy sick_stop_first | tail -n 1
release

# Somebody else is faster.
update="rswarm service update --quiet --update-failure-action pause"
($update --env-add RELEASE=3 --health-cmd false --health-retries 10000 gate_web >/dev/null 2>late.log; echo "late: $?" >late) &
until rswarm service ps --format '{{.CurrentState}}' gate_web | grep -q Starting; do sleep 0.05; done
$update --env-add RELEASE=4 --no-healthcheck gate_web
wait
cat late
grep -o 'another update replaced this one' late.log
rswarm stack rm gate >/dev/null
#> Creating network gate_default
#> Creating service gate_web
#> good: 0
#> sick: 1
#> service rolled back: update rolled back due to failure
#> RELEASE=1
#> sick_stop_first: 1
#> RELEASE=1
#> gate_web
#> late: 1
#> another update replaced this one
