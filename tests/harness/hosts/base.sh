#!/bin/bash
# base.sh DIRECTORY: installs the system of the test hosts there. It is Debian 13, since Debian 12 has only Compose 1.
set -euo pipefail
base=$1
umask 022

mirror() {
    # shellcheck disable=SC2016 # a field of apt, not a command
    apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p | grep .
}

mirror >/dev/null || apt-get update -qq
# dbus is for timedatectl, which the unit calls. With unshare, no mount outlasts an interrupted run.
unshare --mount mmdebstrap --variant=minbase --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/'{doc,locale}'/*' \
    --include=systemd,systemd-sysv,dbus,python3-venv,openssh-server,openssl,sudo,procps,iproute2,ufw,iptables \
    --include=docker.io,docker-cli,docker-compose,docker-buildx trixie "$base" "$(mirror)"

cd "$base"
: >etc/machine-id                           # each host makes its own
rm -f etc/resolv.conf && : >etc/resolv.conf # no name server: a lookup must not leave the test network
printf '%s\n' '127.0.0.1 localhost' >etc/hosts
printf '%s\n' 'AuthorizedKeysFile /mnt/share/key.pub' 'StrictModes no' >etc/ssh/sshd_config.d/key.conf
# Docker's socket starts the engine on the hosts that use it.
rm -f etc/systemd/system/multi-user.target.wants/{docker,containerd}.service etc/systemd/system/timers.target.wants/*

# /proc/sys is read-only in a host. So dockerd does not start without "ip-forward": false, and no container joins a
# Compose network without the variable. "dns" keeps the engine from falling back to public name servers.
mkdir -p etc/docker
echo '{"iptables": false, "ip6tables": false, "ip-forward": false, "bridge": "none", "dns": ["127.0.0.1"]}' \
    >etc/docker/daemon.json
echo DOCKER_ALLOW_IPV6_ON_IPV4_INTERFACE=1 >>etc/default/docker
