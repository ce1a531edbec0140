#!/usr/bin/env bash
# Builds the compiled wheel for this machine and its Python. Needs a C compiler, Python's headers and some minutes.
#
#   scripts/build_wheel.sh [DIRECTORY]           where the wheel goes (default: dist in the repository)
#   PYTHON=python3.16 scripts/build_wheel.sh     for another Python

# shellcheck source=scripts/internal/lib.sh
. "$(dirname -- "${BASH_SOURCE[0]}")/internal/lib.sh"

case "$#:${1:-}" in
1:-h | 1:--help) show_help && exit ;;
0: | 1:[!-]*) ;;
*) wrong_usage "unknown argument: $*" ;;
esac
python=$(require_python)
RAFTKV_COMPILE=yes "$python" -m pip wheel --disable-pip-version-check --no-deps --wheel-dir "${1:-$root/dist}" "$root" ||
    die "the wheel can't be built: the lines above say why"
