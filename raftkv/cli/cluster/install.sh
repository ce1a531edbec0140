#!/bin/sh
# Installs this folder on its machine, and starts the node and its backups. Run it as root, and again after each change.
# It never restarts a node, and never touches its data.
#
# With DESTDIR=FOLDER, it only copies the files below that folder.
set -eu
umask 022
here=$(CDPATH='' cd -- "$(dirname -- "$0")" && pwd)
root=${DESTDIR-}
form=systemd
units="raftkv.service raftkv-backup.service raftkv-backup.timer"
keys="server.key peer.key backup/client.key"
# node.env is last: once it is there, so are the files that it names.
others="ca.pem peer-ca.pem server.pem peer.pem backup/ca.pem backup/client.pem backup/addresses backup.env node.env"

fail() {
    echo "install.sh: $*" >&2
    exit 1
}

is_staged() {
    [ -n "${DESTDIR-}" ]
}

# setting KEY FOLDER
setting() {
    sed -n "s/^RAFTKV_$1=//p" "$2/node.env" | head -n 1 | tr -d '"\r'
}

# put FILE FOLDER MODE [OWNER]: in one step, since a running node reads its certificates again.
put() {
    (umask 077 && cat "$here/$1" >"$2/$1.new") || fail "cannot write $2/$1; correct that, and run this script again"
    chmod "$3" "$2/$1.new"
    [ $# = 3 ] || is_staged || chown "$4" "$2/$1.new"
    mv -f "$2/$1.new" "$2/$1"
}

# While a CA is replaced, one of the files has two. A certificate's first line has its random serial number.
shares_a_ca() {
    tr -d '\r' <"$target/peer-ca.pem" | grep -qxF "$(sed -n '/^-----BEGIN/{n;p;}' "$here/peer-ca.pem" | tr -d '\r')"
}

check_is_same_member() {
    [ -e "$target/node.env" ] || return 0
    [ "$(setting ID "$here")" = "$(setting ID "$target")" ] && shares_a_ca 2>/dev/null ||
        fail "$target belongs to another member or cluster; to replace that, stop it, and move this folder and its data away"
}

# Other variables, such as TZ, may be intended, so they only get a warning.
check_settings() {
    [ "$(LC_ALL=C tr -cd '\000' <"$here/node.env" | wc -c)" -eq 0 ] ||
        fail "$here/node.env has text in UTF-16; save it as UTF-8"
    LC_ALL=C sed -n '/^[[:space:]]*RAFTKV_/!s/^[[:space:]]*\([A-Za-z0-9_]\{1,\}\)[[:space:]]*=.*/\1/p' "$here/node.env" |
        while read -r key; do
            echo "install.sh: warning: if $key in node.env is a setting of raftkv, it has no effect; write RAFTKV_$key=..." >&2
        done
}

check_memory() {
    needed=$(sed -n '1s/^#.* for \([0-9]*\) MiB.*/\1/p' "$here/node.env")
    total=$(awk '/^MemTotal:/ { print int($2 / 1024) }' /proc/meminfo 2>/dev/null) || return 0
    [ "$((${total:-0} * 11 / 10))" -ge "${needed:-0}" ] ||
        echo "install.sh: warning: a full node needs $needed MiB, but this machine has $total; lower --memory of raftkv setup" >&2
}

# The units name /opt/raftkv, and hide the home directories and /tmp from the node.
find_programs() {
    program=$root/opt/raftkv/bin/raftkv-node
    advice="install it with: python3 -m venv /opt/raftkv && /opt/raftkv/bin/pip install WHEEL"
    [ ! -x "$program" ] || return 0
    found=$(command -v raftkv-node) || fail "raftkv is not installed on this machine; $advice"
    found=$(readlink -f "$found")
    case ${found#"$root"/} in
    home/* | root/* | tmp/* | var/tmp/*) fail "a service can't run $found; $advice" ;;
    esac
    mkdir -p "${program%/*}"
    ln -sf "${found%/*}/raftkv" "$found" "${program%/*}"
}

[ $# = 0 ] || fail "it takes no arguments"
if [ $form = compose ]; then
    units='' others="compose.yaml $others"
fi
for file in $units $keys $others; do
    [ -s "$here/$file" ] || fail "$here/$file is missing; repeat raftkv setup, and copy the whole folder"
done
check_settings
name=$(setting NAME "$here")
if [ $form = systemd ]; then
    target=$root/etc/raftkv owner=raftkv manager=systemctl restart="systemctl restart raftkv"
else
    target=$root/etc/raftkv/$name owner=10001 manager=docker
    restart="docker compose -f $target/compose.yaml up --detach"
fi
is_staged || [ "$(id -u)" = 0 ] || fail "run it as root"
check_is_same_member
if ! is_staged; then
    command -v $manager >/dev/null || fail "this machine has no $manager; install it, or choose another --for of raftkv setup"
    check_memory
    if [ $form = systemd ]; then
        find_programs
        id raftkv >/dev/null 2>&1 || useradd --system --home-dir /var/lib/raftkv --shell /usr/sbin/nologin raftkv
    fi
fi

for file in node.env compose.yaml; do
    if [ -e "$target/$file" ] && ! cmp -s "$here/$file" "$target/$file"; then
        cp "$target/$file" "$target/$file.old"
        echo "$target/$file changes, and the former one is $file.old. To use it, run on one machine at a time: $restart"
    fi
done
mkdir -p "$target/backup" ${units:+"$root/etc/systemd/system"}
chmod 755 "$target" "$target/backup"
for file in $keys; do put "$file" "$target" 600 $owner; done
for file in $others; do put "$file" "$target" 644; done
for file in $units; do put "$file" "$root/etc/systemd/system" 644; done

if is_staged; then
    echo "$name is copied to $target"
    exit
elif [ $form = systemd ]; then
    systemctl daemon-reload
    systemctl enable --now raftkv-backup.timer raftkv.service ||
        fail "the node has not started; journalctl --unit raftkv says why"
else
    docker compose -f "$target/compose.yaml" up --detach --no-recreate || fail "the containers have not started"
fi
echo "$name is installed and started"
