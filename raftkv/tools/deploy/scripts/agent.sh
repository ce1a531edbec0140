#!/bin/sh
# Reports on this machine for `raftkv apply`, or takes one of its steps. It arrives with the files that the step needs.
#
#     agent.sh VERB FORM WANTED TIMEOUT [WORD...]
#
# WANTED is the name of the image or the package; it is empty if the installed package stays.
set -eu
here=${0%/*} root='' verb=$1 form=$2 wanted=$3
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
cd /

. ./machine_member.sh

. ./install_age.sh

. ./install_places.sh

fact() {
    printf 'fact %s\n' "$*"
}

fail() {
    printf '%s\n' "$*" >&2
    exit 1
}

fail_as_older() {
    fail "$1"
}

first_version() {
    grep -oE '[0-9]+[.][0-9][0-9a-z.+]*' | head -n 1
}

# The settings with which the running process was started, or else the installed ones.
running_file() {
    if has_saved_settings; then echo "$target/running/$1"; else place_of "$1"; fi
}

# do_report FILE...
do_report() {
    why=$(check_is_same_member 2>&1) || { fact obstacle "$why" && return; }
    if installed_members | grep -qxF "$target"; then fact member "$id"; fi
    if is_running; then fact running; fi
    for file; do
        place=$(place_of "$file")
        [ -f "$place" ] || continue
        digest=$(sha256sum <"$place")
        fact "digest:$file" "${digest%% *}"
        case $file in
        *.pem) cmp -s "$here/$file" "$place" || has_other_certificates=true ;;
        *.env | *.service | *.timer | *.yaml | */addresses) fact "installed:$file" "$(base64 -w 0 <"$place")" ;;
        esac
    done
    for file in node.env "${services%% *}"; do
        place=$(running_file "$file")
        [ ! -f "$place" ] || fact "running:$file" "$(base64 -w 0 <"$place")"
    done
    data=$(data_folder)
    cluster=$(cat "$data/decided-recovery/identity" "$data/identity" 2>/dev/null |
        sed -n 's/.*"cluster_id": "\([0-9a-f]*\)".*/\1/p' | head -n 1)
    fact cluster "$cluster"
    report_program
}

# The report before the first step. Its further checks are slow, and install.sh repeats them.
do_check() {
    has_other_certificates=false
    do_report "$@"
    fact broken "$(why_broken)"
    $has_other_certificates || return 0
    why=$(check_not_expired 2>&1) || fact obstacle "${why#"$here"/}"
    why=$(check_not_older 2>&1) || fact older "$why"
}

# do_probe ADDRESS...: reports to which of these this machine can connect. Unlike Python, bash is there under Compose too.
do_probe() {
    command -v bash >/dev/null || return 0
    for address; do
        host=$(echo "${address%:*}" | tr -d '[]')
        # shellcheck disable=SC2016 # bash expands these
        if timeout 5 bash -c ': <"/dev/tcp/$0/$1"' "$host" "${address##*:}" 2>/dev/null; then
            fact "port:$address" open
        else
            fact "port:$address" closed
        fi &
    done
    wait
}

# back_up_with FUNCTION
back_up_with() {
    "$1" >"$work/backup" 2>&1 || fail "$(cat "$work/backup" && echo "to continue without a backup, add --no-backup")"
}

# new_backup SUFFIX: prints the latest backup with this suffix since the step began, or nothing.
new_backup() {
    find "$(backup_folder)/" -maxdepth 1 -name "*$1" -newer "$work/began" | sort | tail -n 1
}

# do_back_up [--resumed]: with the option, a member runs the wanted program already.
# `BACKUP --keep` deletes only the names that it has given, and a second link takes no space.
do_back_up() {
    touch "$work/began"
    back_up_with make_backup
    # Under systemd, the operator may have added --compress to the unit. But 2.0.0 restores only a plain backup.
    if [ -z "$(new_backup .raftkv)" ] && [ -n "$(new_backup .raftkv.zst)" ]; then
        back_up_with make_plain_backup
    fi
    made=$(new_backup .raftkv)
    [ -n "$made" ] || fail "the backup is not in $(backup_folder); save a backup yourself, and then add --no-backup"
    build=$(wanted_build)
    ending=-before-upgrade${build:+-to-$build}.raftkv
    if [ "${1-}" = --resumed ] && [ -n "$build" ]; then
        find "${made%/*}/" -maxdepth 1 -name "*$ending" | sort | tail -n 1 | grep . && return
    fi
    kept=${made%.raftkv}$ending
    ln "$made" "$kept" 2>/dev/null || cp -p "$made" "$kept"
    sync "$kept" "${kept%/*}"
    echo "$kept"
}

do_install() {
    # On a new machine, --force would only skip the check of its address.
    [ -e "$target/node.env" ] || set --
    RAFTKV_MACHINE_TIMEOUT=$timeout sh "$here/install.sh" "$@"
}

# This does not wait for the old process. It may be unable to serve, and the restart may be its repair.
do_install_outdated() {
    RAFTKV_MACHINE_RESTARTS=true do_install "$@"
}

machine_command() {
    sh "$script" --member "$name" "$@"
}

do_start() {
    remember_former
    switch_program
    do_install "$@" || go_back
    drop_old_programs
}

do_restart() {
    remember_former
    switch_program
    do_install_outdated "$@" || go_back
    machine_command restart --timeout "$timeout" || go_back
    drop_old_programs
}

remember_former() {
    mkdir "$work/former"
    state_before=$(node_state)
    for file in node.env backup.env $services; do
        place=$(running_file "$file")
        [ ! -e "$place" ] || cp "$place" "$work/former"
    done
    former_version=
    if [ -e "$work/former/${services%% *}" ]; then
        former_version=$(run_client --version 2>/dev/null | first_version) || :
    fi
    remember_program
}

# Prints the cluster's version of the state machine, or nothing. If no member responds, as when the only one has just
# failed, the node's own log shows a version that was recorded since its start.
find_state_version() {
    ask_cluster version | grep -x '[1-9][0-9]*' ||
        run_on_data dump | awk '$3 == "STATE-VERSION" { version = $4 } END { print version }'
}

# The last member's first response with a new release may raise the version of the state machine, even if its restart
# then fails. After an upgrade from 1.x, the first leader raises it.
check_can_go_back() {
    case $former_version in 1.*) readable=10 ;; 2.*) readable=11 ;; *) return 0 ;; esac
    [ "$(find_state_version 2>/dev/null)" -gt "$readable" ] 2>/dev/null || return 0
    fail "$name keeps its new version and settings, since raftkv $former_version cannot read" \
        "the cluster's log any more. Fix the cause that \`raftkv-machine logs\` shows, and repeat this command"
}

# The certificates stay: the former ones may have expired, or lack a revocation.
go_back() {
    check_can_go_back
    restore_program
    [ -e "$work/former/${services%% *}" ] || exit 1
    for file in "$work/former"/*; do
        place=$(place_of "${file##*/}")
        cp "$file" "$place.new"
        sync "$place.new"
        mv -f "$place.new" "$place"
    done
    echo "$name was rolled back to its former version and settings"
    if [ "$(node_state)" != "$state_before" ]; then
        restart_node
        echo "$name $outcome"
    elif is_running; then
        enable_services
    fi
    exit 1
}

do_uninstall() {
    check_is_same_member
    machine_command uninstall
}

timeout=$4
shift 4
read_folder
select_form
if [ "$form" = systemd ]; then
    . ./agent_package.sh
else
    . ./agent_image.sh
fi
for each in "$manager" flock; do
    command -v "$each" >/dev/null || fail "$each is not installed on this machine; install it"
done
prepare_commands
# The step of an interrupted run goes on, and this waits for its end.
(umask 077 && touch /run/raftkv-apply.step)
exec 8</run/raftkv-apply.step
flock -w 600 8 || fail "a step of an earlier run is still in progress; try again later"
"do_$verb" "$@"
