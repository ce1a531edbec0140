#!/bin/busybox sh
# The first process of the virtual machine. It runs /command in the host's files, which it mounts read-only.
# shellcheck shell=dash
/bin/busybox --install -s /bin
for module in /modules/*; do insmod "$module" 2>/dev/null; done # some are for other processors
mkdir /host
mount -t 9p -o ro,trans=virtio,version=9p2000.L,cache=loose,msize=512000 host /host
mount -t proc none /host/proc
mount -t sysfs none /host/sys
mount -t cgroup2 none /host/sys/fs/cgroup
mount -t devtmpfs none /host/dev
mount -t tmpfs none /host/run
mkdir /host/run/disk
mount -t ext4 /host/dev/vda /host/run/disk
echo +memory >/host/sys/fs/cgroup/cgroup.subtree_control
ip link set lo up
cp /command /host/run/command
# Unlike chroot, this lets the command create mount namespaces.
cd /host && mount --move . / && chroot . /bin/sh /run/command
echo "exit status $?"
poweroff -f
