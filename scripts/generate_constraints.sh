#!/usr/bin/env bash
# Writes constraints.txt: the versions that the checks and the image install, on all supported systems.
#
#   scripts/generate_constraints.sh                           after a change of pyproject.toml; keeps the other versions
#   scripts/generate_constraints.sh --upgrade                 the newest version of each package
#   scripts/generate_constraints.sh --upgrade-package NAME    the newest version of one
#
# Arguments go to `uv pip compile`.

# shellcheck source=scripts/internal/lib.sh
. "$(dirname -- "${BASH_SOURCE[0]}")/internal/lib.sh"

case "${1:-}" in -h | --help) show_help && exit ;; esac
cd -- "$root"
[ -x .venv/bin/uv ] || ensure_environment ci
exec .venv/bin/uv pip compile pyproject.toml scripts/internal/constraints.in --extra ci --extra bench \
    --universal --no-annotate --custom-compile-command "scripts/$program" \
    --quiet --output-file constraints.txt "$@"
