#!/bin/sh
# Sets up the virtual machine as far as the tests need it, in place of systemd: mounts, host names and the network. Then
# starts the agent.
# On a machine with another processor, busybox provides all commands.
# The kernel passes words on its command line that start with vm_ as environment variables.
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LANG=C.UTF-8
mkdir -p /lib/modules /dev/pts /dev/shm
ln -sfn "$vm_modules" "/lib/modules/$(uname -r)"
mount -t tmpfs -o mode=755 tmpfs /run
mount -t tmpfs tmpfs /dev/shm
mount -t devpts -o gid=5,mode=620,ptmxmode=666 devpts /dev/pts
mkdir -p /run/lock /run/netns
dmesg -n 7
mount -t cgroup2 -o nsdelegate,memory_recursiveprot cgroup2 /sys/fs/cgroup
for controller in cpuset cpu io memory pids; do
    echo "+$controller" > /sys/fs/cgroup/cgroup.subtree_control
done
hostname "$vm_name"
modprobe -a virtio_blk virtio_net virtio_console virtio_rng ext4 loop tun

# Everything on the disk survives a power failure.
mkdir -p /disk
mount -t ext4 /dev/vda /disk
for folder in /var/lib/rswarm /var/lib/rswarm-lab /etc/rswarm; do
    mkdir -p "$folder" "/disk$folder"
    mount --bind "/disk$folder" "$folder"
done
# The root file system is an overlay in memory, on which overlay file systems of containers cannot be mounted. Put
# temporary files on the disk.
mkdir -p -m 1777 /disk/tmp
export TMPDIR=/disk/tmp

# Apply Debian's kernel settings, then configure the network.
[ -n "$vm_is_foreign" ] || /lib/systemd/systemd-sysctl
ip link set lo up
# A machine without a network gets an interface that leads nowhere, so that it has addresses.
[ -e /sys/class/net/eth0 ] || ip link add eth0 type dummy
echo 0 > /proc/sys/net/ipv6/conf/eth0/accept_dad
ip link set eth0 up
ip address add "$vm_v4$vm_number/24" dev eth0
ip address add "$vm_v6$vm_number/64" dev eth0
ip route add default via "${vm_v4}254"
ip route add default via "${vm_v6}254"
rm -f /etc/hosts /etc/resolv.conf
echo "127.0.0.1 localhost" > /etc/hosts
for entry in $(echo "$vm_hosts" | tr , ' '); do
    echo "$vm_v4${entry#*:} ${entry%:*}" >> /etc/hosts
    echo "$vm_v6${entry#*:} ${entry%:*}" >> /etc/hosts
done
: > /etc/resolv.conf

# A disk with a system of its own takes over from here.
[ ! -e /disk/lib/systemd/systemd ] || exec sh "${vm_boot%/*}/systemd.sh"

# Run the daemon like its systemd unit: in its own cgroup, and restarted when it ends.
if [ -e "$vm_daemon" ]; then
    ln -s "$vm_daemon" /usr/local/bin/rswarm
    group=/sys/fs/cgroup/system.slice/rswarm.service
    mkdir -p $group
    (
        echo 0 > $group/cgroup.procs
        while :; do
            sh -c 'echo $$ > /run/daemon.pid; exec rswarm daemon' < /dev/null
            sleep 1
        done
    ) > "$(ls /dev/vport*p2)" 2>&1 &
fi

(
    "$vm_agent" vm-agent /dev/vport*p1
    echo o > /proc/sysrq-trigger
) &
# The first process must not end, because the kernel would panic. It also reaps orphaned processes.
while :; do sleep 1000000; done
