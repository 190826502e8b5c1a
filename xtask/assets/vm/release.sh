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
psql="/usr/lib/postgresql/15/bin/psql -tA -U nobody -d postgres"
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

add_a_neighbour() {
    ip netns add neighbour
    ip link add lan up type veth peer eth0 netns neighbour
    ip address add 192.0.2.1/24 dev lan
    printf 'address add 192.0.2.2/24 dev eth0\nlink set eth0 up\nroute add default via 192.0.2.1\n' | ip -n neighbour -batch -
}

dockers_containers_are_closed() {
    local address
    address=$(docker inspect --format '{{.NetworkSettings.IPAddress}}' private)
    add_a_neighbour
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

# A unit starts the project, and takes it down at shutdown. The writer notes each row that PostgreSQL has confirmed.
run_a_project_under_docker() {
    docker load --input "$images/busybox.tar"
    docker load --input "$images/postgres.tar"
    mkdir -p /srv/shop/notes
    cd /srv/shop
    cat > compose.yml <<FILE
services:
  db:
    image: postgres:15
    restart: unless-stopped
    volumes: ["rows:/data"]
    ports: ["5432:5432"]
  writer:
    image: postgres:15
    restart: unless-stopped
    stop_signal: SIGKILL
    entrypoint: [sh, -c, 'while sleep 2; do $psql -q -h db -f /notes/add.sql >> /notes/confirmed; done']
    volumes: ["./notes:/notes"]
  web:
    image: busybox:1.35
    restart: unless-stopped
    stop_signal: SIGKILL
    hostname: web
    command: httpd -f -p 80 -h /www
    ports: ["8080:80"]
volumes: {rows: {}}
FILE
    echo 'create table if not exists rows (n serial); insert into rows default values returning n;' > notes/add.sql
    cat > /etc/systemd/system/shop.service <<'UNIT'
[Unit]
Wants=docker.service
After=docker.service
[Service]
Type=oneshot
RemainAfterExit=yes
WorkingDirectory=/srv/shop
ExecStart=/usr/bin/docker compose up -d
ExecStop=/usr/bin/docker compose down
[Install]
WantedBy=multi-user.target
UNIT
    systemctl enable --now shop
    add_a_neighbour
    soon test -s notes/confirmed
    neighbour_reaches 5432
    iptables -I DOCKER-USER -i lan -p tcp --dport 5432 -j DROP
    only_the_web_port_is_open
}

neighbour_reaches() { ip netns exec neighbour timeout 10 bash -c ": < /dev/tcp/192.0.2.1/$1"; }

only_the_web_port_is_open() {
    soon neighbour_reaches 8080
    soon bash -c ': < /dev/tcp/127.0.0.1/5432'
    if neighbour_reaches 5432; then false; fi
}

# refuses TEXT COMMAND...: the command must fail, and say this text.
refuses() {
    if "${@:2}" > /root/said 2>&1; then false; fi
    grep "$1" /root/said || { cat /root/said; false; }
}

the_takeover_names_its_obstacles() {
    systemd-run --unit attached --working-directory /srv/shop --property Restart=always --property KillSignal=KILL \
        /usr/bin/docker compose up
    refuses 'unit attached.service would start project shop in Docker again' rswarm takeover --yes
    systemctl stop attached
    refuses 'open to everyone: 5432 of shop_db' rswarm takeover --yes
    grep "Unit shop.service calls Docker's Compose" /root/said
}

take_over_and_remove_docker() {
    rswarm takeover --yes --advertise-addr eth0 --port-allow 8080=any --port-allow 5432=none
    rswarm compose link
    every_row_is_there
    only_the_web_port_is_open
    apt-get purge --yes docker.io docker-compose
    rm -rf /var/lib/docker
    # At shutdown, the unit takes the project down. At boot, it starts before the daemon.
    mkdir -p /etc/systemd/system/{shop,rswarm}.service.d
    printf '[Unit]\nAfter=rswarm.service\n' > /etc/systemd/system/shop.service.d/order.conf
    printf '[Service]\nExecStartPre=sleep 15\n' > /etc/systemd/system/rswarm.service.d/late.conf
    systemctl daemon-reload
    rm /etc/systemd/system/shop.service.d/order.conf
}

has_more_rows_than() { [ "$(wc -l < /srv/shop/notes/confirmed)" -gt "$1" ]; }

every_row_is_there() {
    soon has_more_rows_than "$(wc -l < /srv/shop/notes/confirmed)"
    sort /srv/shop/notes/confirmed > /root/confirmed
    # shellcheck disable=SC2086 # the variable has several words
    rswarm exec shop_db $psql -h localhost -c 'select n from rows' | sort > /root/stored
    prints "" comm -23 /root/confirmed /root/stored
}

the_project_is_back() {
    prints active systemctl is-active shop
    every_row_is_there
    add_a_neighbour
    only_the_web_port_is_open
}

save_the_firewall_and_stop_the_unit_last() {
    nft 'add table inet office; add chain inet office input { type filter hook input priority 0; }'
    nft add rule inet office input tcp dport 9999 drop
    nft list ruleset > /etc/nftables.conf
    systemctl enable nftables
    prints 0 grep -c firewall-unloadable <(rswarm doctor 2>&1)
    printf '[Unit]\nBefore=rswarm.service rswarm-shutdown.service\n' > /etc/systemd/system/shop.service.d/order.conf
    systemctl daemon-reload
    rm /etc/systemd/system/shop.service.d/order.conf
}

the_saved_firewall_is_loaded() { nft list table inet office | grep 'tcp dport 9999 drop'; }

# The caller shows only the standard error of a failed step, and commands such as `doctor` print their reasons as output.
"$step" >&2
