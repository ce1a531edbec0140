# Functions for the scripts, which include this file. Sets `root`, the repository's directory. Needs only bash.
# shellcheck shell=bash
set -euo pipefail

root=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")/../.." && pwd -P)
program=$(basename -- "$0")
export PYENV_DIR=$root # so that pyenv reads .python-version from any directory

# End with one line that says what is wrong and how to fix it.
die() {
    printf '%s: %s\n' "$program" "$*" >&2
    exit 1
}

# The same for wrong arguments, with exit status 2.
wrong_usage() {
    printf '%s: %s (%s --help says more)\n' "$program" "$1" "$program" >&2
    exit 2
}

# Whether the text is a whole number from 1 to 99.
is_number() {
    [[ $1 =~ ^[1-9][0-9]?$ ]]
}

# Prints the comment at the top of the calling script, which is its help text.
show_help() {
    sed -n '2,/^$/s/^# \{0,1\}//p' "$0"
}

# Prints the oldest version of Python that the package supports.
oldest_python_version() {
    sed -n 's/^requires-python = ">=\(.*\)"$/\1/p' "$root/pyproject.toml"
}

# find_python OLDEST NEWEST: prints a Python with a version (310, 312) in this range, or nothing. $PYTHON comes first.
find_python() {
    local name path
    # uv's directory need not be on PATH.
    for name in "${PYTHON:-}" python3 python3.{19..10} python \
        "${UV_PYTHON_BIN_DIR:-${XDG_BIN_HOME:-${HOME:-}/.local/bin}}"/python3.* "$root/.venv/bin/python"; do
        while IFS= read -r path; do # a shim of pyenv may fail, and hide a Python that works
            if "$path" -c "import sys; v = sys.version_info; sys.exit(not $1 <= v[0] * 100 + v[1] <= $2)" 2>/dev/null; then
                echo "$path"
                return
            fi
        done < <(type -aP -- "$name")
    done
}

# Prints a command that runs uv on this machine. Debian 12 and Ubuntu 24.04 have no package of it, and may lack curl.
uv_command() {
    local sudo="sudo "
    [ "$EUID" != 0 ] || sudo=
    if command -v uv >/dev/null; then
        echo uv
    elif command -v pipx >/dev/null; then
        echo "pipx run uv"
    elif command -v apt-get >/dev/null; then
        echo "${sudo}apt-get update && ${sudo}apt-get install -y pipx && pipx run uv"
    else
        echo "curl -LsSf https://astral.sh/uv/install.sh | sh && ~/.local/bin/uv"
    fi
}

# Prints a Python that the package supports, or ends with the command that installs one.
require_python() {
    local oldest python
    oldest=$(oldest_python_version)
    python=$(find_python "${oldest/./}" 399)
    [ -n "$python" ] ||
        die "needs Python $oldest or newer; name one with PYTHON=PATH, or run: $(uv_command) python install $oldest"
    echo "$python"
}

# with_pins FILE COMMAND...: runs a command of pip with these constraints, and without them if that fails.
with_pins() {
    if [ "${UNPINNED:-}" != 1 ]; then
        "${@:2}" --constraint "$1" && return
        echo "$program: the versions of constraints.txt cannot be installed; trying the newest ones" >&2
    fi
    "${@:2}"
}

# Prints what an environment depends on: the packages, and its path, since it can't be moved.
environment_stamp() {
    echo "$root $(cat "$root/pyproject.toml" "$root/constraints.txt" | cksum) unpinned=${UNPINNED:-0}"
}

# ensure_environment run|test|ci: makes $root/.venv, if it is not up to date. `run` installs the packages of the nodes,
# `test` also those of the tests, and `ci` also those of .ci/run and the long tests. The last two install the
# versions of constraints.txt, or the newest ones if UNPINNED=1.
ensure_environment() {
    local purpose=$1 python stamp
    stamp=$(environment_stamp)
    if [ -x "$root/.venv/bin/python" ] && [ "$(cat "$root/.venv/installed-$purpose" 2>/dev/null)" = "$stamp" ]; then
        [ "$purpose" = run ] || [ ! -e "$root/.venv/installed-notice" ] || cat "$root/.venv/installed-notice" >&2
        return
    fi
    python=$(require_python) || exit 1
    "$python" "$root/scripts/internal/environment.py" "$purpose" "$stamp" || exit 1
}
