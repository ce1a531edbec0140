#!/usr/bin/env bash
# Runs the tests. Arguments go to pytest, and its exit status is returned.
#
#   scripts/test.sh                                    the quick tests
#   scripts/test.sh tests/modules/core/raft -k lease   some, also slow ones; paths begin at the repository
#   RAFTKV_LONG_TESTS=1 scripts/test.sh                all, in their long form
#
# The first run makes .venv and installs the versions of constraints.txt; with UNPINNED=1, the newest versions.
# `.venv/bin/pytest --help` lists pytest's arguments.

# shellcheck source=scripts/internal/lib.sh
. "$(dirname -- "${BASH_SOURCE[0]}")/internal/lib.sh"

case "${1:-}" in -h | --help) show_help && exit ;; esac
# pip and the tests start many processes: each would compile all that it imports.
unset PYTHONDONTWRITEBYTECODE
case "${RAFTKV_LONG_TESTS:-0}" in 0 | quick) extra="test" ;; *) extra=ci ;; esac
if [ -e "$root/.venv/installed-test" ] && [ ! -x "$root/.venv/bin/pytest" ]; then # `uv sync` has removed it
    rm -f -- "$root"/.venv/installed-{test,ci}
fi
ensure_environment "$extra"
cd -- "$root"
pytest=(.venv/bin/python -m pytest)
workers=(-n 3 --dist loadfile --no-loadscope-reorder)
[ $# -eq 0 ] || exec "${pytest[@]}" "$@"
[ "$extra" = test ] || exec "${pytest[@]}" "${workers[@]}"

if [ ! -d tests/__pycache__ ]; then
    # Each worker imports all tests, and all would compile them at the same time. So compile them before, in halves.
    # `-W ignore`: for the tests, a warning about a package's source, which only its compilation gives, is an error.
    for half in a-q r-z; do
        "${pytest[@]}" --tier=quick --collect-only -qq -W ignore --ignore-glob="tests/[$half]*" >/dev/null 2>&1 &
    done
    wait
fi
status=0
# The replay on the last release is slow. It runs if a folder is named, and in .ci/run, which sets this variable.
[ "${REPLAY:-}" = 1 ] || pytest+=(--no-replay)
"${pytest[@]}" --tier=quick "${workers[@]}" || status=$?
echo "These were the quick tests. For more, name a folder (scripts/test.sh tests/modules/client), or run .ci/run."
exit "$status"
