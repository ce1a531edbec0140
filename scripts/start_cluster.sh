#!/usr/bin/env bash
# Starts a cluster on this machine, waits until a leader serves, and prints a table of the nodes. Fails if one of them
# cannot take part, unless it is paused.
#
#   scripts/start_cluster.sh [N] [--tls]    N nodes (default 5), on 127.0.0.1:50051 and the ports that follow
#
# With --tls, a new cluster gets a certificate, and clients need TLS (raftkv --cacert data/current/tls.crt).
# Nodes that are running already are left alone, so the same command starts what is missing, and a stopped cluster goes on
# with its data. Data, logs and pid files are in data/cluster-N, or in data/cluster-N-PORT if the first port is not 50051;
# data/current is the cluster started last. A node that has been removed (MEMBER REMOVE) is left out. The first
# run makes .venv. The script runs one cluster at a time. These variables of the environment change what it does:
#
#   RAFTKV_BASE_PORT=PORT      the first node's port (default: that of the last cluster if it had N nodes too, else 50051)
#   RAFTKV_START_SECONDS=30    how long to wait for the nodes, and then for a leader
#   RAFTKV_USER=NAME           with RAFTKV_PASSWORD, any user; needed to wait for a leader if authentication is enabled

# shellcheck source=scripts/internal/lib.sh
. "$(dirname -- "${BASH_SOURCE[0]}")/internal/lib.sh"

case "${1:-}" in -h | --help) show_help && exit ;; esac
tls=()
for word; do
    shift
    if [ "$word" = --tls ]; then tls=(--tls); else set -- "$@" "$word"; fi
done
[ $# -le 1 ] || wrong_usage "expected at most one argument, the number of nodes, and --tls"
is_number "${1-5}" || wrong_usage "the number of nodes must be from 1 to 99, not '$1'"
ensure_environment run
exec "$root/.venv/bin/python" "$root/scripts/internal/cluster.py" up "${1-5}" ${tls[@]+"${tls[@]}"}
