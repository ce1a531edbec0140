#!/usr/bin/env bash
# Stops the nodes that scripts/start_cluster.sh started on this machine, and nothing else. Their data stays.
#
#   scripts/stop_cluster.sh

# shellcheck source=scripts/internal/lib.sh
. "$(dirname -- "${BASH_SOURCE[0]}")/internal/lib.sh"

case "${1:-}" in -h | --help) show_help && exit ;; esac
[ $# -eq 0 ] || wrong_usage "takes no arguments"
# Stopping needs no packages. It accepts older Pythons, since the nodes may have started before the clone was updated.
python=$(find_python 310 399)
[ -n "$python" ] || python=$(require_python)
exec "$python" "$root/scripts/internal/cluster.py" down
