# shellcheck shell=sh disable=SC2154,SC2034
# ---- checks a member, starts it, and waits for it --------------------------------------------------------------------
# The installed raftkv may be older or newer than this script, which therefore uses only its stable commands.

export LC_ALL=C
umask 022
unit_folder=$root/etc/systemd/system
script=$root/usr/local/sbin/raftkv-machine
# The seconds for which a starting node may make no progress, and those that an election may take.
timeout=60 election_time=5
must_serve=false
unset staged launched_at

fail() {
    printf '%s\n' "${0##*/}: $*" >&2
    exit 1
}

warn() {
    printf '%s\n' "${0##*/}: warning: $*" >&2
}

# full_disk PATH...: says which of their file systems is out of space or inodes. Fails if none is.
full_disk() {
    { df -Pk "$@" | awk '$2 + 0 && $4 < 1024'; df -Pi "$@" | awk '$2 + 0 && $4 < 16'; } 2>/dev/null |
        awk 'NR == 1 { print "the disk at " $6 " is full; free some space there" } END { exit !NR }'
}

# setting KEY FOLDER: only to tell which member this is. The service itself reads all settings that a program gets.
setting() {
    tr -d "\"' \t\r" 2>/dev/null <"$2/node.env" | sed -n "s/#.*//; s/^export//; s/^RAFTKV_$1=//p" | head -n 1
}

installed_members() {
    [ ! -e "$unit_folder/raftkv.service" ] || echo "$root/etc/raftkv"
    for file in "$root"/etc/raftkv/*/compose.yaml; do
        [ ! -e "$file" ] || echo "${file%/*}"
    done
}

# Defines the same functions for either form. Needs $form, $name, and $target: the folder of the installed files.
select_form() {
    machine=raftkv-machine
    if installed_members | grep -qvxF "$target"; then machine="$machine --member $name"; fi
    if [ "$form" = systemd ]; then
        . ./machine_systemd.sh
    else
        . ./machine_compose.sh
    fi
}

prepare_commands() {
    [ "$(id -u)" = 0 ] || fail "run it as root"
    [ "$form" = systemd ] || docker ps >/dev/null || fail "Docker does not respond; start it"
    work=$(mktemp -d "$root/run/raftkv-machine-XXXXXX")
    trap 'end_commands; rm -rf "$work"' EXIT
    trap 'exit 130' INT TERM HUP PIPE
}

# check_lines FILE: finds what would never reach the program. Other variables, such as TZ, may be intended.
check_lines() {
    [ -f "$1" ] || fail "$1 is missing; run install.sh again"
    [ "$(tr -cd '\000' <"$1" | wc -c)" -eq 0 ] || fail "$1 has text in UTF-16; save it as UTF-8"
    if [ "$form" = systemd ]; then
        line=$(awk '/^[^#;=]*RAFTKV_/ && !/^[ \t]*[A-Za-z0-9_]+[ \t]*=/ { print NR; exit }' "$1")
        [ -z "$line" ] ||
            fail "systemd would ignore line $line of $1; write RAFTKV_KEY=value, without export or anything else before it"
    fi
    sed -n '/^[[:space:]]*RAFTKV_/!s/^[[:space:]]*\([A-Za-z0-9_]\{1,\}\)[[:space:]]*=.*/\1/p' "$1" | while read -r key; do
        warn "if $key in ${1##*/} is a setting of raftkv, it has no effect; write RAFTKV_$key=..."
    done
}

check_node() {
    if run_node --check >"$work/check" 2>&1; then
        grep -a '^raftkv-node: warning' "$work/check" >&2 || :
        return
    fi
    cat "$work/check" >&2
    grep -q '^raftkv-node: ' "$work/check" || full_disk "$root/var/lib" "$root/tmp" >&2 || advice_on_program >&2
    fail "the node could not start like this, so no file was replaced and nothing was stopped"
}

# Asks all members; ask_cluster.py explains the variables. If it can't run, the cluster seems not to serve.
survey() {
    ask_cluster survey "$id" >"$work/survey" 2>/dev/null || :
    grep -qE '^(true|false) ' "$work/survey" || echo false false 0 0 false >"$work/survey"
    # shellcheck disable=SC2034 # only raftkv-machine uses the last two
    read -r serves is_member applied committed is_needed awaited <"$work/survey"
}

# The health check uses the port for monitoring, so it passes with a wrong one for clients. Sets $outcome.
accepts_clients() {
    outcome=serves
    refusing=$(ask_cluster port 2>/dev/null) && [ -n "$refusing" ] || return 0
    outcome="runs, but refuses clients at $refusing; correct RAFTKV_CLIENT_LISTEN, and restart it"
    return 1
}

is_running() {
    node_state | grep -q ^running
}

fail_with_log() {
    last_lines >&2 || :
    fail "$name $*; its last lines are above"
}

# Prints the status code (raftkv/common/protocol/node_status.py) of each line of its input that has one.
status_codes() {
    sed -n 's/.*\[status=\([a-z-]*\)\].*/\1/p'
}

# An empty node exits if it can't join yet, and is started again until it can.
explain_exit() {
    $must_serve && fail_with_log "has ended"
    case $(last_lines | grep -aE 'raftkv-node: |"level": "(error|critical)"' | tail -n 1 | status_codes) in
    not-added) outcome=$(awaits_addition) ;;
    no-majority)
        survey
        $serves && fail_with_log "can't reach the cluster, although that serves"
        outcome="has no data, and finds no leader; it joins once a majority of the members runs"
        ;;
    *) fail_with_log "has ended" ;;
    esac
}

awaits_addition() {
    host=$(setting CLIENT_ADVERTISE "$target") port=$(setting LISTEN "$target")
    echo "is no member yet; it joins after the client's command MEMBER ADD $id=${host%:*}:${port##*:}"
}

# Changes while a node loads its snapshot, replays its log, or catches up. It stays the same for one that has caught
# up, so the cluster's writes can't keep the script waiting.
progress() {
    awk '/^VmHWM/ { print int($2 / 8192) }' "/proc/$(node_pid)/status" 2>/dev/null || :
    last_lines | while read -r line; do
        [ "$(printf '%s\n' "$line" | status_codes)" != replaying ] || printf '%s\n' "$line"
    done | tail -n 1
    if $is_live && [ "${applied:-0}" -lt "$committed_before" ]; then
        echo "$applied"
        du -sk "$data" 2>/dev/null || :
    fi
}

seconds() {
    sed 's/\..*//' /proc/uptime
}

# For a live node that is not ready: sets $outcome if the reason lies elsewhere.
find_missing() {
    if $serves; then
        live_since=$(seconds)
        $is_member || outcome=$(awaits_addition)
    elif status_codes <"$work/health" | grep -qx awaits-init; then
        outcome="waits for the administrator's init, or for a leader of its cluster"
    elif [ $(($(seconds) - ${live_since:=$(seconds)})) -ge $election_time ]; then
        outcome="runs, but finds no leader: a majority of the members must run and reach each other"
    fi
}

# Sets $outcome. Returns 1 if the process has ended, and exits if it makes no progress.
await_node() {
    process=$(node_state) outcome='' live_since='' marker='' data='' committed=0 changed_at=$(seconds)
    noted_at=$changed_at
    while [ "${process%% *}" = running ] && [ "$(node_state)" = "$process" ]; do
        if awaits_clock; then
            [ "$marker" = clock ] || echo "$name waits up to 30 s for the clock, which is not synchronized" >&2
            marker=clock changed_at=$(seconds)
            continue
        fi
        if probe_node --health >"$work/health" 2>&1; then
            # Another process may have responded, at a port that this one is about to find in use.
            sleep 0.5
            [ "$(node_state)" = "$process" ] || return 1
            # For a node that was running already, install.sh may just have brought the correction.
            accepts_clients || [ -z "${launched_at-}" ] || fail "$name $outcome"
            return 0
        fi
        is_live=false committed_before=$committed
        if probe_node --live >/dev/null 2>&1; then
            is_live=true data=${data:-$(data_folder)}
            survey
            $must_serve || find_missing
            [ -z "$outcome" ] || [ "$(node_state)" != "$process" ] || return 0
        fi
        former=$marker marker=$(progress) now=$(seconds)
        [ "$marker" = "$former" ] || changed_at=$now
        [ $((now - changed_at)) -lt "$timeout" ] ||
            fail_with_log "has made no progress for $timeout s ($(cat "$work/health"))"
        if [ $((now - noted_at)) -ge 15 ]; then
            echo "still waiting: $(cat "$work/health")" >&2
            noted_at=$now
        fi
        sleep 0.5
    done
    return 1
}

restart_node() {
    launch_node
    await_node || explain_exit
}

# It leaves a running node alone. One in a loop of crashes may still have its former settings.
start_node() {
    await_node || restart_node
}
