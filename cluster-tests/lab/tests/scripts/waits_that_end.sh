#!/bin/bash
# No pipeline hangs: each wait comes to an end, with the reason.
cat >nowhere.yml <<'YAML'
services:
  db:
    image: busybox:1.35
    command: sleep 1000
    deploy: {placement: {constraints: [node.labels.disk == none]}}
  app:
    image: busybox:1.35
    command: sleep 1000
    depends_on: {db: {condition: service_healthy}}
YAML
cat >nightly.yml <<'YAML'
services:
  backup:
    image: busybox:1.35
    command: "true"
    deploy: {restart_policy: {condition: any, delay: 24h}}
YAML
sed 's/"true"/sh -c "exit 3"/' nightly.yml >broken.yml
deploy() {
  rswarm stack deploy --quiet --resolve-image never -c "$1.yml" "$1" >/dev/null 2>"$1.log"
  echo "$1: $?"
  grep -o "$2" "$1.log" | head -n 1
}
deploy broken 'task broken_backup.1 ended: non-zero exit (3)' >broken.out &
deploy nowhere 'task nowhere_db.1 has no place' >nowhere.out &
deploy nightly
sed -i 's/"true"/date/' nightly.yml
deploy nightly
# What a service waits for counts, whoever asked for it.
rswarm stack deploy --detach --resolve-image never -c nowhere.yml other >/dev/null
rswarm service update --quiet --env-add A=1 other_app 2>update.log
echo "update: $?"
grep -o '^error: .*has no place' update.log
grep -o 'waits for other_db (service_healthy)' update.log
wait
cat broken.out nowhere.out
rswarm stack rm broken nowhere nightly other >/dev/null
#> nightly: 0
#> nightly: 0
#> other_app
#> update: 1
#> error: other_db: task other_db.1 has no place
#> waits for other_db (service_healthy)
#> broken: 1
#> task broken_backup.1 ended: non-zero exit (3)
#> nowhere: 1
#> task nowhere_db.1 has no place
