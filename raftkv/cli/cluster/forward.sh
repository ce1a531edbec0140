#!/bin/sh
# Forwards a local port to each pod, for the administrator's commands. It reaches pods that are not ready, too.
# It runs until it is stopped.

# forward_pod NAMESPACE POD PORTS: kubectl ends if the pod does not run yet, and when it is restarted.
forward_pod() {
    trap 'kill $! 2>/dev/null; exit' TERM HUP
    while :; do
        kubectl --namespace "$1" port-forward "pod/$2" "$3" >/dev/null &
        wait $!
        sleep 1
    done
}

# forward NAMESPACE POD=PORTS...
forward() {
    command -v kubectl >/dev/null || { echo "forward.sh: install kubectl first" >&2 && exit 1; }
    namespace=$1 started=
    shift
    # With $!, since the signal may come before the last one is in the list.
    trap 'kill $started $! 2>/dev/null; wait; exit' INT TERM HUP
    for each; do
        forward_pod "$namespace" "${each%=*}" "${each#*=}" &
        started="$started $!"
    done
    wait
}

