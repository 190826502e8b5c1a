#!/bin/sh
# Starts the Debian system on the machine's disk, with systemd as its first process. boot.sh has already set up the
# network. The host's files stay in /host, for the agent and the kernel's modules.
set -e
umount /sys/fs/cgroup
mkdir -p /disk/host /disk/lib/modules
ln -sfn "/host$vm_modules" "/disk/lib/modules/$(uname -r)"
echo "$vm_name" > /disk/etc/hostname
cp /etc/hosts /etc/resolv.conf /disk/etc/
cd /disk
for folder in dev proc sys; do
    mount -n --move /$folder $folder
done
pivot_root . host
"/host$vm_agent" vm-agent /dev/vport*p1 &
exec /lib/systemd/systemd
