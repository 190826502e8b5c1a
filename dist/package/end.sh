# Stops this host's containers before the program is removed, because nothing would manage them any more. As during a
# shutdown, tasks of services move to other nodes.
#
# This script must not use rswarm as a client: a context or a variable could lead it to another host.
if [ -z "${DPKG_ROOT:-}" ] && [ -d /run/systemd/system ] && ! systemd-detect-virt --quiet --chroot; then
    # Only a daemon removes the networks and the published ports that a stopped one has left.
    if [ -d /sys/class/net/rswarm_gw ]; then
        timeout 60 systemctl start rswarm.service || true
    fi
    drop_ins=/run/systemd/system/rswarm.service.d
    mkdir -p $drop_ins
    printf '[Service]\nKillSignal=SIGPWR\n' > $drop_ins/end.conf
    systemctl daemon-reload || true
    systemctl stop rswarm.service rswarm-ports.service rswarm-shutdown.service || true
    rm -f $drop_ins/end.conf
    rmdir --ignore-fail-on-non-empty $drop_ins
    RSWARM_BOOT_DIR=/var/lib/rswarm-boot /usr/bin/rswarm host-step stop-containers ||
        echo "rswarm: containers may still run on this host" >&2
fi
data_dir=$(sed -n 's/.*"data-dir": "\(.*\)".*/\1/p' "${DPKG_ROOT:-}/var/lib/rswarm-boot/folders.json" 2> /dev/null) || data_dir=/var/lib/rswarm
if [ -f "${DPKG_ROOT:-}$data_dir/node.json" ]; then
    echo "rswarm: this host was a node of a swarm, which lists it as down from now on; on a manager: rswarm node rm $(uname -n)" >&2
fi
