#!/bin/bash
# release.sh NEW.deb OLD.deb IMAGES README.sh STEP: runs one step of `cargo xtask release-check`, in its virtual machine.
# shellcheck disable=SC2016 # the containers' shells expand their own scripts
set -eEu
new=$1 old=$2 images=$3 readme=$4 step=$5
[ -n "${vm_name:-}" ] || { echo "this script changes the system, so it runs only in a virtual machine" >&2; exit 2; }
trap 'echo "line $LINENO failed: $BASH_COMMAND" >&2' ERR
export DEBIAN_FRONTEND=noninteractive
unset TMPDIR

password="correct horse battery"
httpd=(busybox:1.35 httpd -f -p 80 -h /www)

# prints TEXT COMMAND...: the command must print exactly this text.
prints() {
    local got
    got=$("${@:2}") || true
    [ "$got" = "$1" ] || { echo "${*:2} prints \"$got\" instead of \"$1\"" >&2; return 1; }
}

# soon COMMAND...: the command must succeed within four minutes.
soon() {
    local deadline=$((SECONDS + 240))
    while [ $SECONDS -lt $deadline ]; do
        if "$@" > /dev/null 2>&1; then return; fi
        sleep 3
    done
    "$@"
}

get() { curl --silent --show-error --fail --max-time 30 "$@"; }

await_systemd() {
    soon prints running systemctl is-system-running --wait || { systemctl --failed >&2; false; }
    echo >> /root/boots
}

install_the_package() {
    apt-get install --yes "$new"
    prints active systemctl is-active rswarm
}

install_the_previous_package() { apt-get install --yes "$old"; }

follow_the_readme() {
    mkdir -p /root/shop/target
    cd /root/shop
    ln -s "$images" target/images
    # shellcheck source=/dev/null
    . "$readme"
}

add_a_user_and_a_domain() {
    echo "$password" | rswarm user create --role admin --password-stdin ops
    rswarm swarm update --ui-domain ui.localhost
}

sign_in_at_the_domain() {
    local site=https://ui.localhost token
    local browser=(get --insecure --header "Origin: $site" --cookie /root/cookies --cookie-jar /root/cookies)
    rm -f /root/cookies
    soon "${browser[@]}" $site/auth/options
    "${browser[@]}" --json "{\"user\": \"ops\", \"password\": \"$password\"}" $site/auth/password
    token=$("${browser[@]}" --json {} $site/auth/token | sed 's/.*"token":"\([^"]*\)".*/\1/')
    get --insecure --header "Authorization: Bearer $token" $site/v1.44/services | grep -c shop_web
}

# Each container needs SIGINT and 20 s to stop, which is more than the default, and more than the daemon's unit allows.
start_databases() {
    local database=(--stop-signal INT --mount "type=bind,src=/srv,dst=/d" busybox:1.35 sh -c
        'trap "sleep 20; echo clean >> /d/$0; exit" INT; echo start >> /d/$0; while :; do sleep 99 & wait; done')
    mkdir -p /etc/systemd/system/rswarm.service.d
    printf '[Service]\nTimeoutStopSec=15\n' > /etc/systemd/system/rswarm.service.d/short.conf
    systemctl daemon-reload
    rswarm load --input "$images/busybox.tar"
    rswarm run --detach --name alone --restart unless-stopped --stop-timeout 60 "${database[@]}" alone
    rswarm service create --quiet --no-resolve-image --name task --stop-grace-period 60s "${database[@]}" task
}

# Docker keeps port 9100, and gives up 9200. At the next boot, it tries to start both containers.
share_ports_with_docker() {
    docker load --input "$images/busybox.tar"
    docker run --detach --restart always --name private "${httpd[@]}"
    docker run --detach --restart always --name kept --hostname docker --publish 9100:80 "${httpd[@]}"
    docker run --detach --restart always --name replaced --hostname docker --publish 9200:80 "${httpd[@]}"
    docker stop --time 0 replaced
    rswarm service create --detach --no-resolve-image --name new --hostname rswarm -p 9100:80 -p 9200:80 "${httpd[@]}"
    ports_have_their_owners
}

ports_have_their_owners() {
    soon prints rswarm get 127.0.0.1:9200/cgi-bin/hostname
    prints running docker inspect --format '{{.State.Status}}{{.State.Error}}' kept
    soon prints docker get 127.0.0.1:9100/cgi-bin/hostname
}

# The first `docker` command then starts it through its socket.
let_docker_start_late() { systemctl disable docker.service; }

dockers_containers_are_closed() {
    local address
    address=$(docker inspect --format '{{.NetworkSettings.IPAddress}}' private)
    ip netns add neighbour
    ip link add lan up type veth peer eth0 netns neighbour
    ip address add 192.0.2.1/24 dev lan
    printf 'address add 192.0.2.2/24 dev eth0\nlink set eth0 up\nroute add default via 192.0.2.1\n' | ip -n neighbour -batch -
    soon get "$address"
    soon prints hello ip netns exec neighbour curl --silent --max-time 10 192.0.2.1:8081
    prints "" ip netns exec neighbour curl --silent --max-time 10 "$address"
}

# From the next boot on, a script mounts the data folder, and only after rswarm has begun to wait for it.
move_the_data_to_a_late_disk() {
    cat > /etc/systemd/system/late-disk.service <<'UNIT'
[Unit]
DefaultDependencies=no
[Service]
Type=oneshot
ExecStart=sh -c 'until [ -e /run/rswarm/waiting ]; do sleep 1; done'
ExecStart=mount --bind /var/lib/disk /var/lib/rswarm
UNIT
    systemctl stop rswarm
    mv /var/lib/rswarm /var/lib/disk
    mkdir /var/lib/rswarm
    mount --bind /var/lib/disk /var/lib/rswarm
    systemctl start rswarm
    systemctl add-wants multi-user.target late-disk.service
    ports_have_their_owners
}

the_journal_has_the_warning() {
    journalctl --boot --priority warning --unit 'rswarm*' --output cat > /root/warnings
    grep 'waiting for the data folder' /root/warnings
    prints 0 grep -c ' INFO ' /root/warnings
}

# Prints what each database has noted if every boot has started it once, and every shutdown has stopped it cleanly.
clean_runs() { sed 's/^/start clean/' /root/boots | xargs; }

everything_is_back() {
    local runs
    runs=$(clean_runs)
    soon prints hello get localhost:8081
    soon get localhost:8080
    soon prints hunter2 rswarm exec shop_web.1 cat /run/secrets/password
    soon prints "${runs% clean}" xargs --arg-file /srv/alone
    soon prints "${runs% clean}" xargs --arg-file /srv/task
}

upgrade_without_restarting_containers() {
    local level containers
    level=$(rswarm info --format '{{.Swarm.FeatureLevel}}')
    containers=$(pgrep 'nginx')
    install_the_package
    soon prints $((level + 1)) rswarm info --format '{{.Swarm.FeatureLevel}}'
    everything_is_back
    prints "$containers" pgrep 'nginx'
}

stop_the_daemon() {
    systemctl stop rswarm
    # Tools such as needrestart restart units at any time.
    systemctl restart rswarm-ports rswarm-shutdown
    prints hello get localhost:8081
}

only_data_is_left() {
    prints "$(clean_runs)" xargs --arg-file /srv/alone
    prints "$(clean_runs)" xargs --arg-file /srv/task
    prints "" pgrep --list-full '^(nginx|rswarm)$'
    prints "" find /sys/class/net /usr/bin -name 'rswarm*'
    test -f /var/lib/rswarm/node.json
    prints running docker inspect --format '{{.State.Status}}' kept
}

# A daemon in its own network namespace plays the host to which root's context leads.
remove_the_package_beside_another_host() {
    cp /usr/bin/rswarm /root/prod
    systemd-run --unit prod --property Type=notify --property PrivateNetwork=yes \
        /root/prod daemon --data-dir /var/lib/prod --run-dir /run/prod --cgroup-parent /prod --no-fast-path
    rswarm context create prod --docker host=unix:///run/prod/rswarm.sock
    rswarm context use prod
    rswarm load --input "$images/busybox.tar"
    rswarm run --detach --network none --name shop "${httpd[@]}"
    apt-get remove --yes rswarm
    prints running /root/prod inspect --format '{{.State.Status}}' shop
    /root/prod rm --force shop
    systemctl kill --kill-whom main --signal PWR prod
    soon only_data_is_left
}

purge_the_package() {
    apt-get purge --yes rswarm
    soon only_data_is_left
    test ! -e /etc/rswarm
}

# The caller shows only the standard error of a failed step, and commands such as `doctor` print their reasons as output.
"$step" >&2
