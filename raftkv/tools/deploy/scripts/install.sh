#!/bin/sh
# Checks this folder, installs it on its machine with the command raftkv-machine, starts the node and its backups, and
# waits until the node works. Run it as root, and again after each change. It never restarts a node that runs.
#
# With --force, it installs a folder that seems older than the installed one, or meant for another machine.
# With DESTDIR=FOLDER, it only copies the files below that folder, and runs no program of raftkv.
# If you have installed it on the wrong machine, run `raftkv-machine uninstall` there, and move away what that lists.
set -eu
here=$(CDPATH='' cd -- "$(dirname -- "$0")" && pwd)
root=${DESTDIR-}
form=systemd

. ./machine_member.sh

. ./install_age.sh

. ./install_places.sh

# ---- the installation ------------------------------------------------------------------------------------------------

is_copy_only() {
    [ -n "${DESTDIR-}" ]
}

# The first folder makes the machine this member's, and `raftkv-node --check` binds no port. An override may be for NAT.
check_has_address() {
    [ ! -e "$target/node.env" ] && [ "$(grep -c RAFTKV_LISTEN "$here/node.env")" = 1 ] || return 0
    address=$(setting LISTEN "$here" | sed 's/:[0-9]*$//; s/[][]//g')
    case $address in '' | 0.0.0.0 | ::) return ;; *:*) family=-6 ;; *) family=-4 ;; esac
    routes=$(ip $family route show table local match "$address" 2>/dev/null) || return 0
    [ -n "$routes" ] || fail "this folder is for $address, which is no address of this machine; install it on that one"
}

# A running node reads its certificates again, so no file is replaced until all are written.
put_files() {
    mkdir -p "${staged-$target}/backup"
    chmod 755 "${staged-$target}" "${staged-$target}/backup"
    set --
    for file in $files; do
        new=$(place_of "$file").new
        set -- "$@" "$new"
        if ! (mkdir -p "${new%/*}" && umask 077 && cat "$here/$file" >"$new"); then
            rm -f "$@" || :
            fail "cannot write ${new%.new}; correct that, and run this script again"
        fi
        case $file in
        *.key) chmod 600 "$new" && { is_copy_only || chown "$owner" "$new"; } ;;
        raftkv-machine) chmod 755 "$new" ;;
        *) chmod 644 "$new" ;;
        esac
    done
    is_copy_only || sync "$@"
    for new; do mv -f "$new" "${new%.new}"; done
}

# The copy begins with the installed files, since the settings may name some of the operator's own.
check_staged_copy() {
    staged=$work/staged
    [ ! -d "$target" ] || cp -a "$target/." "$staged"
    put_files
    check_node
    unset staged
}

keep_former_settings() {
    for file in node.env backup.env $services; do
        place=$(place_of "$file")
        if [ -e "$place" ] && ! cmp -s "$here/$file" "$place"; then
            cp "$place" "$target/$file.old"
            echo "$place changes, and the former one is $target/$file.old."
            case $file in *backup*) ;; *) needs_restart=true ;; esac
        fi
    done
}

# By these, `raftkv apply` knows that the node needs a restart, and what to go back to if that fails.
save_running_settings() {
    is_running && ! has_saved_settings || return 0
    mkdir -p "$target/running"
    for file in node.env backup.env $services; do
        [ ! -e "$(place_of "$file")" ] || cp "$(place_of "$file")" "$target/running"
    done
    node_instance >"$target/running/instance"
}

check_memory() {
    needed=$(sed -n '1s/^#.* for \([0-9]*\) MiB.*/\1/p' "$here/node.env")
    total=$(awk '/^MemTotal:/ { print int($2 / 1024) }' /proc/meminfo 2>/dev/null) || return 0
    [ "$((${total:-0} * 11 / 10))" -ge "${needed:-0}" ] ||
        warn "a full node needs $needed MiB, but this machine has $total; lower --memory of raftkv setup"
}

# The units name /opt/raftkv, and hide the home directories and /tmp from the node.
find_programs() {
    program=$root/opt/raftkv/bin/raftkv-node
    [ ! -x "$program" ] || return 0
    advice="install it for Python 3.15 or later with: $(installation_command)"
    found=$(command -v raftkv-node) || fail "raftkv is not installed on this machine; $advice"
    found=$(readlink -f "$found")
    case ${found#"$root"/} in
    home/* | root/* | tmp/* | var/tmp/*) fail "a service can't run $found; $advice" ;;
    esac
    mkdir -p "${program%/*}"
    ln -sf "${found%/*}/raftkv" "$found" "${program%/*}"
}

case $* in
'') force=false ;;
--force) force=true ;;
*) fail "its only option is --force" ;;
esac
[ -s "$here/node.env" ] || fail "$here/node.env is missing; repeat raftkv setup, and copy the whole folder"
check_lines "$here/node.env"
read_folder
needs_restart=false timeout=${RAFTKV_MACHINE_TIMEOUT-$timeout}
# node.env follows the files that it names.
files="ca.pem peer-ca.pem backup/ca.pem server.key server.pem peer.key peer.pem backup/client.key backup/client.pem
    backup/addresses backup.env node.env $services ask_cluster.py raftkv-machine"
for file in crl.pem peer-crl.pem backup/crl.pem dropped-cas.pem; do
    [ ! -e "$here/$file" ] || files="$file $files"
done
for file in $files; do
    [ -s "$here/$file" ] || fail "$here/$file is missing; repeat raftkv setup, and copy the whole folder"
done
check_lines "$here/backup.env"
check_is_same_member
select_form
check_not_expired
$force || check_not_older
if ! is_copy_only; then
    command -v $manager >/dev/null || fail "this machine has no $manager; install it, or choose another --for of raftkv setup"
    prepare_commands
    $force || check_has_address
    check_memory
    if [ $form = systemd ]; then
        find_programs
        id raftkv >/dev/null 2>&1 || useradd --system --home-dir /var/lib/raftkv --shell /usr/sbin/nologin raftkv
        mkdir -p "$target"
    fi
    check_staged_copy
fi

keep_former_settings
if $needs_restart && ! is_copy_only; then save_running_settings; fi
put_files
for file in backup/crl.pem dropped-cas.pem; do
    [ -e "$here/$file" ] || rm -f "$target/$file"
done
# `raftkv apply` sets this if it is going to restart the node.
if [ -n "${RAFTKV_MACHINE_RESTARTS-}" ]; then
    enable_services
    exit
fi
if $needs_restart && { is_copy_only || is_running; }; then
    echo "The node uses that after a restart. Run on one machine at a time: $machine restart"
fi
if is_copy_only; then
    echo "$name is copied to $target"
    exit
fi
if is_running; then
    enable_services
    start_node
else
    launch_node
    enable_services
    await_node || explain_exit
fi
echo "$name is installed and started; it $outcome"
