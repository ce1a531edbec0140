#!/bin/sh
# Forwards a local port to each pod, for the administrator's commands. It reaches pods that are not ready, too, and
# follows those that are replaced or added. It runs until it is stopped.

# Prints POD=PORTS@CONTAINER for each pod whose node runs. kubectl keeps the tunnel to a deleted pod until a connection
# fails in it, so each new container gets a new tunnel.
needed_tunnels() {
    running=$(kubectl --namespace "$namespace" get pods --selector app=raftkv --request-timeout 10s --output \
        'jsonpath={range .items[*]}{.metadata.name} {.status.containerStatuses[?(@.state.running)].containerID}{"\n"}{end}') ||
        return
    # `raftkv setup --add` changes the last line while the script runs.
    sed -n 's/^forward [^ ]* //p' "$0" | tr ' ' '\n' | while read -r each; do
        echo "$running" | sed -n "s|^${each%=*} \([^ ]\{1,\}\).*|$each@\1|p"
    done
}

# update NEEDED: each word of $tunnels is PID@POD=PORTS@CONTAINER.
update() {
    kept=
    for each in $tunnels; do
        if ! kill -0 "${each%%@*}" 2>/dev/null; then
            continue
        elif echo "$1" | grep -qxF "${each#*@}"; then
            kept="$kept $each"
        else
            kill "${each%%@*}" && wait "${each%%@*}" 2>/dev/null
        fi
    done
    tunnels=$kept
    for each in $1; do
        case "$tunnels " in *"@$each "*) continue ;; esac
        target=${each%@*}
        kubectl --namespace "$namespace" port-forward "pod/${target%=*}" "${target#*=}" >/dev/null &
        tunnels="$tunnels $!@$each"
    done
}

# forward NAMESPACE POD=PORTS...
forward() {
    command -v kubectl >/dev/null || { echo "forward.sh: install kubectl first" >&2 && exit 1; }
    namespace=$1 tunnels='' is_stopped=''
    trap is_stopped=yes INT TERM HUP
    until [ "$is_stopped" ]; do
        needed=$(needed_tunnels) && update "$needed"
        sleep 1
    done
    update ''
}

