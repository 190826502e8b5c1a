#!/bin/bash
# Names, labels and commands from others must not run commands, forge lines or be readable for everybody.
evil=$'x\n0123456789ab   forged\t\e[31m'
rswarm run -d --name nh --label "a=$evil" busybox:1.35 sh -c '
  echo one
  exec sleep 1000' >/dev/null
rswarm ps --no-trunc --filter 'name=^nh$' | wc -l
rswarm ps --filter 'name=^nh$' --format '{{.Command}}'
rswarm ps --filter 'name=^nh$' --format 'table {{.Names}}\t{{.Label "a"}}' | tail -n 1
rswarm ps --filter 'name=^nh$' --format '{{.Label "a"}}' | wc -l
rswarm events --since 1h --until 0s --filter container=nh --filter event=start | wc -l
rswarm exec nh touch "/$evil"
rswarm diff nh | grep forged
rswarm rm -f nh >/dev/null

# Stacks have the name that a label contains.
rswarm service create -d --name nh-1 --label 'com.docker.stack.namespace=nh$(touch owned)' busybox:1.35 sleep 1000 >/dev/null
rswarm service create -d --name nh-2 --label com.docker.stack.namespace=nh-good busybox:1.35 sleep 1000 >/dev/null
source <(rswarm completion bash)
COMP_WORDS=(rswarm stack ps nh) COMP_CWORD=3 COMP_TYPE=9
# The daemon has a second to answer, which may be too short on a busy machine.
until [ -n "${COMPREPLY[*]}" ]; do _clap_complete_rswarm rswarm nh ps 2>/dev/null; done
echo "${COMPREPLY[@]}"
rswarm service rm nh-1 nh-2 >/dev/null

# Other users can enter nothing in the data folder. Passwords of file servers are in a private file.
find /var/lib/rswarm -mindepth 1 -maxdepth 1 -perm /077 -printf '%f %m\n'
find /var/lib/rswarm/volumes -name volume.json -perm /077
#> 2
#> "sh -c '\n  echo one\n…"
#> nh        x\n0123456789ab   forged\t\x1b[31m
#> 2
#> 1
#> A /x\n0123456789ab   forged\t\x1b[31m
#> nh-good
