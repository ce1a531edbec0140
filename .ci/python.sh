# Gets the Python that .ci/run tests with. Needs scripts/internal/lib.sh.
# shellcheck shell=bash disable=SC2154

python_version=$(<"$root/.python-version")

# is_python PROGRAM: whether the program starts, has that version, and can make environments.
is_python() {
    [ "$("$1" -c 'import ensurepip, sys; print(*sys.version_info[:2], sep=".")' 2>/dev/null)" = "$python_version" ]
}

# Prints the path of such a Python. If PATH has none, it installs conda-forge's in .venv-pythons.
get_python() {
    local version=$python_version place=$root/.venv-pythons/$python_version candidate
    # Not just the first of a name: a version manager may have put a shim there that does not start.
    while read -r candidate; do
        if is_python "$candidate"; then
            echo "$candidate"
            return
        fi
    done < <(type -aP "python$version" python3 || true)
    if [ ! -e "$place/installed" ] || ! is_python "$place/bin/python"; then
        command -v micromamba >/dev/null || die "needs Python $version: put python$version or micromamba on PATH"
        echo "installing Python $version into .venv-pythons (once)" >&2
        rm -rf -- "$place"
        micromamba create -q -y -p "$place" --override-channels -c conda-forge "python=$version" pip >&2 ||
            die "micromamba cannot install Python $version: put python$version on PATH"
        touch "$place/installed"
    fi
    echo "$place/bin/python"
}
