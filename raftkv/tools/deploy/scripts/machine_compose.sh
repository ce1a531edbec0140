# shellcheck shell=sh disable=SC2154
# ---- a member under Compose ------------------------------------------------------------------------------------------

compose() {
    env -u COMPOSE_PROJECT_NAME COMPOSE_PROGRESS=quiet docker compose -f "${staged-$target}/compose.yaml" "$@" </dev/null
}

project() {
    sed -n "s/^name:[ \"']*\([a-z0-9_-]*\).*/\1/p" "$target/compose.yaml" 2>/dev/null | grep . ||
        echo "raftkv-${target##*/}" | tr . -
}

# container SERVICE: found by its labels, since Compose does nothing while one of its files has a mistake.
container() {
    docker ps --all --quiet --filter "label=com.docker.compose.project=$(project)" \
        --filter "label=com.docker.compose.service=$1" --filter label=com.docker.compose.oneoff=False | head -n 1
}

# inspect SERVICE FORMAT
inspect() {
    docker inspect --format "$2" "$(container "$1")" 2>/dev/null
}

node_state() {
    set -- "$(inspect node '{{.State.Status}} {{.State.StartedAt}}')"
    case $1 in
    running*) echo "$1" ;;
    restarting* | paused*) echo restarting ;;
    *) echo stopped ;;
    esac
}

node_instance() {
    container node
}

node_pid() {
    inspect node '{{.State.Pid}}'
}

awaits_clock() {
    false
}

compose_up() {
    compose up --detach "$@" >"$work/compose" 2>&1 || { cat "$work/compose" >&2 && fail "Compose has failed"; }
}

# Compose makes a new container if the settings or the image have changed. Otherwise the old one stays, with its log.
launch_node() {
    former_state=$(node_state) former_container=$(container node) launched_at=$(date +%s)
    compose_up node
    if [ "$former_state" != stopped ] && [ "$(container node)" = "$former_container" ]; then
        docker restart "$former_container" >/dev/null || fail "Docker has not restarted the node"
    fi
    enable_services
}

stop_node() {
    set -- "$(container node)"
    [ -z "$1" ] || docker stop "$1" >/dev/null
}

show_log() {
    [ -n "$(container node)" ] || fail "the node has no container, and so no log; run: $machine start"
    docker logs --tail "$@" "$(container node)" 2>&1
}

last_lines() (
    show_log 15 --since "${launched_at-0}"
)

enable_services() {
    compose_up --no-deps backup
    compose_up --no-recreate
}

remove_services() {
    for each in $(docker ps --all --quiet --filter "label=com.docker.compose.project=$(project)"); do
        docker stop "$each" >/dev/null
        docker rm "$each" >/dev/null
    done
    mv -f "$target/compose.yaml" "$target/compose.yaml.old"
}

# It deletes no backup: how many are kept is a matter of compose.yaml.
make_backup() {
    compose run --rm --no-deps -T --entrypoint raftkv backup BACKUP /data --metrics /data/raftkv.prom
}

# A backup by hand has another container, so only its file of metrics shows that it has succeeded since.
backup_failure() {
    set -- "$(container backup)" "$(date -r "$(backup_folder)/raftkv.prom" +%s.%N 2>/dev/null || echo 0)"
    [ -z "$1" ] || docker logs --tail 1 --since "$2" "$1" 2>&1 | grep -aEv '^(OK|warning):' || :
}

# folder_of SERVICE VOLUME
folder_of() {
    inspect "$1" '{{range .Mounts}}{{if eq .Destination "/data"}}{{.Source}}{{end}}{{end}}' | grep . ||
        docker volume inspect --format '{{.Mountpoint}}' "$(project)_$2" 2>/dev/null | grep . ||
        echo "the volume $(project)_$2"
}

data_folder() {
    folder_of node data
}

backup_folder() {
    folder_of backup backups
}

end_commands() {
    :
}

run_node() {
    compose run --rm --no-deps -T node "$1"
}

probe_node() {
    timeout 60 docker exec "$(container node)" raftkv-node "$1"
}

ask_cluster() {
    if is_running; then service=node; else service=backup; fi
    timeout 60 docker exec --interactive "$(container $service)" python3 - "$@" <"$target/ask_cluster.py"
}

run_client() {
    if [ "$(inspect backup '{{.State.Status}}')" = running ]; then service=backup; else service=node; fi
    timeout 60 docker exec "$(container $service)" raftkv --profile /etc/raftkv/backup "$@"
}

# A backup on this machine may belong to any user, so root reads it. The new files get the directory's owner.
run_recover() {
    backup=$1
    shift
    if [ ! -e "$backup" ]; then
        compose run --rm --no-deps -T --entrypoint raftkv node recover ${backup:+"--backup=$backup"} "$@"
        return
    fi
    mounted=$(dirname "$backup" | sed "s/'/''/g; s/[$]/&&/g")
    printf '%s\n' 'services:' '  node:' '    user: "0"' '    cap_add: [CHOWN, DAC_OVERRIDE, FOWNER]' \
        "    volumes: [{type: bind, source: '$mounted', target: '/.host$mounted', read_only: true}]" >"$work/root.yaml"
    compose -f "$work/root.yaml" run --rm --no-deps -T --entrypoint raftkv node recover "--backup=/.host$backup" "$@"
}

run_on_data() {
    data_command=$1
    shift
    compose run --rm --no-deps -T --entrypoint raftkv node "$data_command" /data "$@"
}

advice_on_program() {
    echo "Compose must accept compose.yaml and node.env, and find the image"
}
