#!/bin/busybox sh
# First program of a virtual machine. Mounts the host's files read-only, with a writable overlay in memory on top. The
# overlay already contains the files in /upper, which are copies of the host's.
b=/bin/busybox
$b mkdir -p /proc /sys /dev /host /layer /new
$b mount -t proc proc /proc
$b mount -t sysfs sysfs /sys
$b mount -t devtmpfs dev /dev
for module in $($b cat /modules/order); do
    $b insmod "/modules/$module" || echo "init: cannot load $module"
done
$b mount -t 9p -o ro,trans=virtio,version=9p2000.L,msize=512000,cache=loose host /host
$b mount -t tmpfs tmpfs /layer
$b mkdir /layer/work
# A machine with another processor cannot run the host's programs, so busybox replaces them.
if [ -n "$vm_is_foreign" ]; then
    for folder in /upper/usr/bin /upper/usr/sbin; do
        $b mkdir -p $folder
        $b --install -s $folder
    done
    $b rm -f /upper/usr/bin/busybox
    $b cp $b /upper/usr/bin/busybox
fi
$b mv /upper /layer/upper
$b mount -t overlay -o lowerdir=/host,upperdir=/layer/upper,workdir=/layer/work overlay /new
for folder in dev proc sys; do
    $b mount --move /$folder /new/$folder
done
exec $b switch_root /new /bin/sh "$vm_boot"
