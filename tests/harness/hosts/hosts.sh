#!/bin/bash
# hosts.sh DIRECTORY FUNCTION ARGUMENT...: the namespaces and cgroups of hosts.py. They are named after the directory.
set -euo pipefail
dir=$1 name=${1##*/}
cgroup=$(cat "$dir/cgroup")

# Waits for the end of its input, so it also cleans up after a test run that was killed.
clean_up() {
    trap '' INT TERM HUP
    cat
    set +e
    remove_cgroup "$cgroup"
    for each in /run/netns/"$name"-*; do [ ! -e "$each" ] || ip netns delete "${each##*/}"; done
    rm -rf --one-file-system "$dir" && [ ! -d "$cgroup" ]
}

remove_cgroup() {
    [ -d "$1" ] || return 0
    while grep -q 'populated 1' "$1/cgroup.events" && echo 1 >"$1/cgroup.kill"; do sleep 0.1; done
    find "$1" -depth -type d -delete
}

# Also tries what a host needs from the kernel.
create() {
    mkdir -p "$cgroup/admin" "$dir"/probe/{lower,upper,work}
    ls "$cgroup/cgroup.kill" >/dev/null
    ip netns add "$name-admin"
    # Without an address of its own, a bridge may take that of each new port.
    ip -n "$name-admin" -batch - <<END
link add br0 address 02:00:00:00:00:fe type bridge
address add 10.0.0.254/24 dev br0
link set br0 up
link set lo up
END
    connect 1
    cd "$dir/probe"
    admin unshare --cgroup --pid --fork --mount-proc sh -ec \
        'mount -t cgroup2 none /sys/fs/cgroup; mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work none lower'
}

connect() {
    [ ! -e "/run/netns/$name-$1" ] || return 0
    ip netns add "$name-$1"
    ip -n "$name-admin" link add "host$1" up master br0 type veth peer name eth0 netns "$name-$1"
    ip -n "$name-$1" -batch - <<END
address add 10.0.0.$1/24 dev eth0
link set eth0 up
link set lo up
END
}

admin() {
    echo $$ >"$cgroup/admin/cgroup.procs"
    exec nsenter --net="/run/netns/$name-admin" "$@"
}

# on N COMMAND...
#   --no-fork   nsenter would stop itself when systemd's shutdown stops its child, and never reap it. The host's PID
#               namespace could then not end. So a shell is the parent.
on() {
    init=$(head -n 1 "$cgroup/$1/payload/init.scope/cgroup.procs")
    exec nsenter --all --no-fork --target "$init" /bin/sh -c '"$@"; exit' sh \
        env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin HOME=/root "${@:2}"
}

# supervise N LAYERS FLAG...: runs the host until its power is cut. nspawn exits with 133 when its host reboots.
#   --cgroup                    nspawn's cgroups go below the host's, and nowhere else
#   --pid --fork --mount-proc   nspawn looks up the cgroup of PID 1, which must lie in that namespace
supervise() {
    status=133
    while [ $status = 133 ]; do
        mkdir "$cgroup/$1"
        status=0
        sh -c 'echo $$ >"$0/cgroup.procs" && exec "$@"' "$cgroup/$1" nsenter --net="/run/netns/$name-$1" \
            unshare --cgroup --pid --fork --mount-proc "$0" "$dir" boot "$@" || status=$?
        remove_cgroup "$cgroup/$1"
    done
}

# It has a mount namespace of its own, so these mounts end with the host.
#   --register=no --keep-unit   this machine may have no systemd that nspawn could ask for a scope
boot() {
    mount -t cgroup2 none /sys/fs/cgroup                      # hides the machine's cgroups, which may be of version 1
    mkdir -p /run/systemd && mount -t tmpfs none /run/systemd # for nspawn's state
    mount -t overlay none -o "lowerdir=$2,upperdir=$dir/$1/disk,workdir=$dir/$1/work" "$dir/$1/top"
    exec systemd-nspawn --boot --quiet --directory "$dir/$1/top" --machine "host$1" --register=no --keep-unit \
        --network-namespace-path "/run/netns/$name-$1" --bind-ro "$dir/share:/mnt/share" \
        --link-journal=no --resolv-conf=off --timezone=off --console=read-only "${@:3}"
}

"${@:2}"
