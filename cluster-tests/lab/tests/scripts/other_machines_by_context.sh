#!/bin/sh
# Manages a cluster from a laptop, with contexts for its managers.
set -eu
export HOME="$PWD"
unset RSWARM_HOST
mkdir bin
# Replaces ssh and runs the command on this machine.
cat > bin/ssh <<'SSH'
#!/bin/sh
while [ "$1" != -- ]; do shift; done
echo "$2" >> "$HOME/asked"
shift 2
exec "$@"
SSH
chmod +x bin/ssh
PATH="$PWD/bin:$PATH"

# Scripts for Docker may name the machine in Docker's variable. Docker's own socket means this machine.
DOCKER_HOST=ssh://root@m3.example.com rswarm info --format '{{.Name}}'
#> m1
sort -u asked
#> root@m3.example.com
rm asked
DOCKER_HOST=unix:///var/run/docker.sock rswarm info --format '{{.Name}}'
#> m1
rswarm -H unix:///run/rswarm/docker.sock info --format '{{.Name}}'
#> m1
DOCKER_HOST=ssh://root@m3.example.com rswarm -H unix:///run/rswarm/rswarm.sock info --format '{{.Name}}'
#> m1
DOCKER_HOST=ssh://root@m3.example.com RSWARM_CONTEXT=default rswarm info --format '{{.Name}}'
#> m1
test ! -e asked

rswarm context create prod --description "the shop's" --docker host=ssh://root@m1.example.com
#> prod
rswarm --context prod node ls --format '{{.Hostname}} {{.ManagerStatus}}'
#> m1 Leader
rswarm context use prod
#> prod
rswarm context ls --format '{{.Name}} {{.Current}} {{.DockerEndpoint}}'
#> default false unix:///run/rswarm/rswarm.sock
#> prod true ssh://root@m1.example.com
rswarm info --format '{{.Name}}'
#> m1
sort -u asked
#> root@m1.example.com
rswarm -H http://m1.example.com info 2>&1 | grep -m 1 -v '^still waiting'
#> error: invalid host "http://m1.example.com"
rswarm context create port --docker host=tcp://m1.example.com,ca=ca.pem,cert=cert.pem,key=key.pem
#> port
rswarm --context port info 2>&1 | grep -m 1 -v '^still waiting' | sed "s:$HOME:~:"
#> error: cannot connect to the daemon at tcp://m1.example.com:2376: ~/ca.pem: No such file or directory (os error 2)
rswarm context rm prod || echo "refused: $?"
#> refused: 4
rswarm context rm --force prod
#> prod
rswarm context show
#> default
