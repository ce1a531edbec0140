# shellcheck shell=sh disable=SC2154
# ---- a member under systemd ------------------------------------------------------------------------------------------

unit_property() {
    systemctl show --value --property "$1" "${2-raftkv.service}"
}

# Prints "stopped", "restarting", or "running" and an id that changes at each start.
node_state() {
    case $(unit_property SubState) in
    start* | running) echo "running $(unit_property InvocationID)" ;;
    dead | failed) echo stopped ;;
    *) echo restarting ;;
    esac
}

# Changes whenever the node reads its settings again.
node_instance() {
    unit_property InvocationID
}

node_pid() {
    unit_property MainPID
}

# Every start passes through that state for a moment.
awaits_clock() {
    [ "$(unit_property SubState)" = start-pre ] && sleep 1 && [ "$(unit_property SubState)" = start-pre ] &&
        timedatectl show 2>/dev/null | grep -qx NTPSynchronized=no
}

# The unit has no time limit for its start, so this returns once a new process is under way.
launch_node() {
    systemctl daemon-reload
    systemctl reset-failed raftkv.service 2>/dev/null || :
    invocation=$(unit_property InvocationID) launched_at=$(date +%s)
    systemctl restart --no-block raftkv.service || fail "systemd has not started the node"
    while [ -n "$(unit_property Job)" ] && [ "$(unit_property InvocationID)" = "$invocation" ]; do sleep 0.2; done
}

stop_node() {
    systemctl stop raftkv.service
}

# show_log LINES [--follow]
show_log() {
    journalctl --quiet --no-pager --unit raftkv.service --lines "$@"
}

last_lines() {
    journalctl --sync 2>/dev/null || :
    show_log 15 --output cat --since "@${launched_at-0}"
}

enable_services() {
    systemctl daemon-reload
    systemctl enable --quiet raftkv.service
    systemctl enable --quiet --now raftkv-backup.timer
}

remove_services() {
    systemctl disable --quiet --now raftkv-backup.timer raftkv.service
    systemctl stop raftkv-backup.service
    systemctl reset-failed raftkv.service raftkv-backup.service 2>/dev/null || :
    rm -f "$unit_folder/raftkv-backup.timer" "$unit_folder/raftkv-backup.service" "$unit_folder/raftkv.service"
    systemctl daemon-reload
}

make_backup() {
    # A start only waits for a backup that is under way, and that one lacks the latest writes.
    if [ "$(unit_property ActiveState raftkv-backup.service)" = activating ]; then
        systemctl start raftkv-backup.service 2>/dev/null || :
    fi
    began=$(date +%s) result=0
    systemctl start raftkv-backup.service 2>/dev/null || result=1
    journalctl --sync 2>/dev/null || :
    journalctl --quiet --no-pager --output cat --unit raftkv-backup.service --since "@$began"
    return $result
}

# Runs with the settings of the backup's unit, but without the options of its command.
make_plain_backup() {
    command=$(node_command "$unit_folder/raftkv.service")
    run_unit "$unit_folder/raftkv-backup.service" TimeoutStartSec=50min "${command%raftkv-node*}raftkv" \
        BACKUP "$(backup_folder)"
}

# Prints why the last backup has failed, or nothing.
backup_failure() {
    set -- "$(unit_property Result raftkv-backup.service)" "$(unit_property InvocationID raftkv-backup.service)"
    if [ "${1:-success}" = success ]; then
        # After a reboot, only the journal knows.
        job=$(journalctl --quiet --no-pager --output export --lines 1 UNIT=raftkv-backup.service JOB_TYPE=start \
            JOB_RESULT=done JOB_RESULT=failed 2>/dev/null | grep -aE '^(JOB_RESULT|INVOCATION_ID)=') || return 0
        echo "$job" | grep -qx JOB_RESULT=failed || return 0
        set -- "it has printed nothing" "$(echo "$job" | sed -n 's/^INVOCATION_ID=//p')"
    fi
    journalctl --quiet --no-pager --all --output cat --lines 1 "_SYSTEMD_INVOCATION_ID=$2" | grep -a . ||
        echo "$1; see journalctl --unit raftkv-backup"
}

data_folder() {
    run_unit "$unit_folder/raftkv.service" '' printenv RAFTKV_DATA_DIR 2>/dev/null || echo "$root/var/lib/raftkv"
}

backup_folder() {
    service_lines "$unit_folder/raftkv-backup.service" |
        sed -n 's/ --compress / /; s|^ExecStart=.* BACKUP \(/[^ ]*\).*|\1|p' |
        tail -n 1 | grep . || echo "$root/var/lib/raftkv-backup"
}

# service_lines UNIT_FILE: the section [Service] of the unit and its drop-ins, with each setting on one line.
service_lines() {
    for part in "$1" "$root/run/systemd/system/${1##*/}.d"/*.conf "$unit_folder/${1##*/}.d"/*.conf; do
        [ ! -f "$part" ] || { cat "$part" && echo; }
    done | awk '{ gsub(/^[ \t]+|\r$/, "") } /^[#;]/ { next } sub(/\\$/, " ") { held = held $0; next }
        { $0 = held $0; held = ""; sub(/[ \t]*=[ \t]*/, "=") } /^\[/ { inside = /^\[Service\]/; next } inside'
}

quote_lines() {
    sed 's/[\\"]/\\&/g; s/%/%%/g; s/.*/"&"/'
}

# run_unit UNIT_FILE SETTINGS COMMAND [ARGUMENT...]: runs a command in a temporary copy of the unit. So systemd itself
# reads the environment, and the command has the service's user and confinement.
run_unit() (
    model=$1 settings=$2 command=$3
    shift 3
    output=$(mktemp "$work/XXXXXX") || exit
    unit=${work##*/}-${output##*/}.service
    {
        echo '[Service]'
        service_lines "$model" | sed "s|^\(EnvironmentFile=-*\)/etc/raftkv/|\1${staged-$target}/|" |
            grep -aEv '^(Exec(Start|Stop|Reload|Condition)|Restart|Watchdog|Runtime|RemainAfterExit|SuccessExit)'
        printf '%s\n' Type=oneshot TimeoutStartSec=60 LogLevelMax=crit SyslogIdentifier=raftkv-machine \
            "StandardOutput=file:$output" "StandardError=file:$output.errors" "$settings"
        printf 'ExecStart=%s ' "$command"
        [ $# = 0 ] || printf '%s\n' "$@" | quote_lines | sed 's/\$/$$/g' | tr '\n' ' '
    } >"$root/run/systemd/system/$unit" || exit
    result=0
    if ! systemctl start "$unit" 2>/dev/null; then
        result=$(unit_property ExecMainStatus "$unit")
        [ "${result:-0}" != 0 ] || result=1
        [ -s "$output" ] || [ -s "$output.errors" ] || {
            journalctl --sync && journalctl --quiet --output cat --unit "$unit" | sed -n "s/^$unit: //p"
            echo "${command#+} has failed under systemd, with status $result"
        } >&2
        systemctl reset-failed "$unit" 2>/dev/null || :
    fi
    rm -f "$root/run/systemd/system/$unit"
    cat "$output"
    [ ! -s "$output.errors" ] || cat "$output.errors" >&2
    exit "$result"
)

end_commands() {
    for unit in "$root/run/systemd/system/${work##*/}"-*; do
        [ -e "$unit" ] || continue
        { systemctl stop "${unit##*/}" && systemctl reset-failed "${unit##*/}"; } 2>/dev/null || :
        rm -f "$unit"
    done
}

# node_command UNIT_FILE
node_command() {
    service_lines "$1" | sed -n 's/^ExecStart=//p' | tail -n 1
}

# run_node OPTION: with the files in $staged if that is set, and otherwise with the installed ones.
run_node() {
    set -- "${staged-$unit_folder}/raftkv.service" "$1"
    run_unit "$1" "$(printf '%s\n' LogLevelMax=err "${staged+BindReadOnlyPaths=$staged:/etc/raftkv}")" \
        "$(node_command "$1")" "$2"
}

running_variables() {
    tr '\0' '\n' 2>/dev/null <"/proc/$(node_pid)/environ" | grep -a ^RAFTKV_
}

# run_beside_node COMMAND...: with the settings of the running process, since node.env may name other ports by now.
run_beside_node() {
    variables=$(running_variables | quote_lines | tr '\n' ' ')
    run_unit "$unit_folder/raftkv.service" "$(printf 'EnvironmentFile=\nEnvironment=%s' "$variables")" "$@"
}

# probe_node OPTION
probe_node() {
    [ -n "$(running_variables)" ] || { echo "its process has not begun" && return 1; }
    run_beside_node "$(node_command "$unit_folder/raftkv.service")" "$1"
}

node_program() {
    command=$(node_command "$unit_folder/raftkv.service")
    command=${command:-/opt/raftkv/bin/raftkv-node}
    echo "${command%raftkv-node*}raftkv-node" | sed 's/.* //'
}

# The program may be a link to another installation, whose Python only its first line names.
node_python() {
    program=$(readlink -f "$(node_program)") || :
    sed -n '1s/^#!\(.*python.*\)/\1/p' "$program" 2>/dev/null | grep . || echo "${program%/*}/python3"
}

ask_cluster() {
    run_beside_node "$(node_python)" "$target/ask_cluster.py" "$@"
}

run_client() {
    command=$(node_command "$unit_folder/raftkv.service")
    run_unit "$unit_folder/raftkv-backup.service" '' "${command%raftkv-node*}raftkv" "$@"
}

# run_recover BACKUP [OPTION...]: as root, which can read any backup. The new files get the directory's owner.
run_recover() {
    backup=$1 command=$(node_command "$unit_folder/raftkv.service")
    shift
    run_unit "$unit_folder/raftkv.service" "$(printf '%s\n' TimeoutStartSec=infinity PrivateTmp=no ProtectHome=no)" \
        "+${command%raftkv-node*}raftkv recover${command##*raftkv-node}" ${backup:+"--backup=$backup"} "$@"
}

# run_on_data COMMAND [ARGUMENT...]: `raftkv dump` or `raftkv set-addresses`, for the node's data directory.
run_on_data() {
    data_command=$1
    shift
    run_unit "$unit_folder/raftkv.service" TimeoutStartSec=infinity "$(node_python)" \
        -m raftkv "$data_command" "$(data_folder)" "$@"
}

# Prints the Pythons that a service can run, in the order of preference: the node's own, the system's, then the newest.
find_pythons() {
    {
        printf '%s\n' "$(node_python)" /opt/raftkv/bin/python3 /usr/bin/python3
        command -v python3 || :
        echo "$PATH:/usr/local/bin" | tr : '\n' | while read -r each; do
            printf '%s\n' "$each"/python3.[1-9][0-9] | sort -r
        done
    } | while read -r each; do readlink -e "$each" || :; done | grep -Ev '^/(home|root|tmp|var/tmp)/' || :
}

# Prints a command for root that takes a version, and installs that Python where a service can run it. Debian 12 and
# Ubuntu 24.04 have no package of uv, and may lack curl.
python_installer() {
    first='' uv="pipx run uv"
    if command -v uv >/dev/null; then
        uv=uv
    elif command -v pipx >/dev/null; then
        :
    elif command -v apt-get >/dev/null; then
        first="apt-get update && apt-get install -y pipx && "
    else
        # shellcheck disable=SC2088 # the operator's shell expands it
        first="curl -LsSf https://astral.sh/uv/install.sh | sh && " uv="~/.local/bin/uv"
    fi
    echo "umask 022 && ${first}UV_PYTHON_BIN_DIR=/usr/local/bin $uv python install --install-dir /opt/uv-python"
}

# Prints the command that installs raftkv, and first its Python if necessary. Without --clear, venv would keep the Python
# of an earlier attempt.
installation_command() {
    python=$(find_pythons | while read -r each; do
        "$each" -IB -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null && echo "$each"
    done | head -n 1)
    first="umask 022"
    [ -n "$python" ] || first="$(python_installer) 3.15" python=/usr/local/bin/python3.15
    echo "$first && $python -m venv --clear /opt/raftkv && /opt/raftkv/bin/pip install WHEEL"
}

advice_on_program() {
    echo "if an upgrade of the operating system has replaced Python, run \`raftkv apply DIR --package WHEELS\`; otherwise,"
    echo "the service must be able to run raftkv and its Python: both must lie outside /root, /home and /tmp, and be" \
        "readable by all (chmod -R a+rX /opt/raftkv); or: $(installation_command)"
}
