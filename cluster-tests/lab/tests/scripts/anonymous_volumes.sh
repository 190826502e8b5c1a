#!/bin/sh
# A database whose image declares a volume: its data outlives the container until somebody removes it too. With either client.
# alone
set -e
rswarm volume prune --force > /dev/null
export DOCKER_HOST=unix:///run/rswarm/docker.sock
anonymous() { "$1" volume ls -q --filter label=com.docker.volume.anonymous | grep -E '^[0-9a-f]{64}$'; }
keeping() {
  $1 run --name av-base busybox:1.35 sh -c 'mkdir /db; echo new > /db/rows'
  $1 commit --change 'VOLUME /db' av-base av:1 > /dev/null
  $1 rm av-base
  $1 create --name av-old --volume /more av:1 sh -c 'cat /db/rows; echo kept > /db/rows'
  echo "$(anonymous "$1" | wc -l) volumes before the start"
  $1 start --attach av-old
  db=$($1 inspect --format '{{range .Mounts}}{{if eq .Destination "/db"}}{{.Name}}{{end}}{{end}}' av-old)
  $1 inspect --format '[{{range .HostConfig.Binds}}{{.}}{{end}}] {{json .Config.Volumes}}' av-old

  # As compose makes a container anew: the next one has the volume before the last one goes.
  $1 create --name av-new --volume "$db:/db" av:1 cat /db/rows
  $1 rm --volumes av-old
  anonymous "$1" | sed "s/$db/DB/"
  $1 volume rm "$db" 2>&1 | grep -o 'in use'
  $1 start --attach av-new
  $1 run --rm --volumes-from av-new:ro busybox:1.35 sh -c 'cat /db/rows; touch /db/x' 2>&1 || true
  $1 container prune --force > /dev/null

  $1 volume create av-named
  $1 run --rm --volume av-named:/named av:1 true
  $1 volume prune --force | sed -n "s/$db/DB/; 1,2p"
  anonymous "$1" || $1 volume rm av-named
  $1 rmi av:1 > /dev/null
}
keeping rswarm | sed -E 's/^[0-9a-z]{25}$/ID/' > ours
keeping docker | sed -E 's/^[0-9a-f]{64}$/ID/' > theirs
diff ours theirs
cat ours
#> av-base
#> ID
#> 2 volumes before the start
#> new
#> [] {"/db":{},"/more":{}}
#> ID
#> av-old
#> DB
#> in use
#> kept
#> kept
#> touch: /db/x: Read-only file system
#> av-named
#> Deleted Volumes:
#> DB
#> av-named
