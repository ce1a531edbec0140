#!/usr/bin/env bash
# Runs tests with Python 3.14 for Windows, under Wine. Arguments go to pytest.
#
#   scripts/test_windows.sh                            tests/windows, the storage, and data moved from and to Linux
#   scripts/test_windows.sh tests/windows -k backup    some tests
#
# It needs root and micromamba, on Debian for x86-64. The first run installs Wine with apt, and puts that Python and its
# packages into .venv-windows. Wine runs in namespaces of its own, so it reaches only loopback and leaves no process.
#
# Treat a crash of Wine's server in `sock_poll_event` as a bug in raftkv: one thread has closed a socket while another
# shut it down, which Winsock forbids too (see `shutdown_deferring_close` in `raftkv/common/system/sockets.py`).
#
# Wine 8 can leak the sockets of a killed process, so that the node's restart fails with `another process uses it`. If
# Wine's server lists `Socket fd=..., state=0` after the tests, repeat the run on an idle machine. Otherwise, treat the
# failure as a bug in raftkv.

# shellcheck source=scripts/internal/lib.sh
. "$(dirname -- "${BASH_SOURCE[0]}")/internal/lib.sh"

case "${1:-}" in -h | --help) show_help && exit ;; esac
version=3.14 # conda-forge has no later one for Windows
wine=/usr/lib/wine/wine64
wineserver=/usr/lib/wine/wineserver64
place=$root/.venv-windows/$version
# Users have a virtual environment too. Its python.exe only starts the real interpreter, as another process.
python=$place/venv/Scripts/python.exe
test_packages=(google-crc32c hypothesis pytest pytest-timeout)
stamp="$(environment_stamp) ${test_packages[*]}"

is_installed() {
    [ "$(cat "$place/installed" 2>/dev/null)" = "$stamp" ]
}

install_wine() {
    type "$wine" ip ld >/dev/null 2>&1 ||
        { apt-get update -qq && apt-get install -y -qq --no-install-recommends wine wine64 iproute2 binutils; } >/dev/null ||
        die "cannot install Debian's packages wine, wine64, iproute2 and binutils"
}

download_python() {
    command -v micromamba >/dev/null || die "needs micromamba on PATH, to install Python for Windows"
    echo "installing Python $version for Windows into .venv-windows (once)" >&2
    rm -rf -- "$place"
    micromamba create -q -y -p "$place/python" --platform win-64 --override-channels -c conda-forge "python=$version" ||
        die "micromamba cannot install Python $version for Windows"
    # On Linux, micromamba puts pip into `lib`, which Wine would confuse with `Lib`.
    rm -rf -- "$place/python/lib"
    # Wine 8 does not implement what these two call. Python's `platform` and `shutil` have fallbacks for them.
    rm -f -- "$place/python/DLLs/_wmi.pyd"
    sed -i 's/hasattr(_winapi, "CopyFile2")/False/' "$place/python/Lib/shutil.py"
}

# Linux's pip does this, since it has the network and is much faster. A test installs the wheels of grpcio-tools itself.
download_packages() {
    local options=(-qq --platform win_amd64 --python-version "$version" --only-binary :all:)
    sed -n '/^dependencies = \[/,/^]/s/^ *"\([^"]*\)".*/\1/p' pyproject.toml >"$place/requirements.txt"
    # pip evaluates markers for Linux, so the packages that only Windows needs (colorama, tzdata) are named.
    with_pins constraints.txt .venv/bin/python -m pip install "${options[@]}" --no-compile \
        --target "$place/venv/Lib/site-packages" \
        -r "$place/requirements.txt" "${test_packages[@]}" pip colorama tzdata
    with_pins constraints.txt .venv/bin/python -m pip download "${options[@]}" -d "$place/wheels" grpcio-tools
    .venv/bin/python -m pip wheel -qq --no-deps -w "$place/package" . # the build refuses this version of Python
}

# The wheel provides raftkv.exe and the other commands. Its code is then replaced by the repository's.
install_package() {
    local packages=$place/venv/Lib/site-packages
    under_wine "$place/python/python.exe" -m venv --without-pip "Z:$place/venv"
    under_wine "$python" -m pip install -q --no-deps --ignore-requires-python --no-compile "Z:$(echo "$place"/package/*.whl)"
    rm -r -- "$packages/raftkv"
    echo "Z:$root" >"$packages/raftkv.pth"
}

# A prefix is Wine's drive C: and its registry.
create_prefix() (
    "$wine" winecfg -v win10 2>/dev/null || die "Wine does not start: try $wine winecfg"
    # Wine 8 predates this library, which wheels built with Rust import. The substitute forwards its only function.
    library=$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll
    [ ! -e "$library" ] || return 0
    cd -- "$WINEPREFIX"
    printf 'LIBRARY bcryptprimitives.dll\nEXPORTS\nProcessPrng = advapi32.SystemFunction036\n' >exports.def
    echo ret | as -o empty.o
    objcopy -O pe-x86-64 empty.o
    ld -m i386pep --shared -e 0 -o "$library" empty.o exports.def
)

# Python under Wine gets pipes, so that it behaves the same whether this script has a terminal or a log file.
under_wine() {
    : | "$wine" "$@" > >(cat) 2>&1 # a pipeline would also wait for the processes that a failed test has left
}

# One data directory is created on Linux, and one on Windows. Each moves to the other system and back.
move_data() {
    on_linux() { .venv/bin/python -m tests.windows.moved_data "$WINE_SCRATCH/$1" 127.0.0.1:9051 "$2"; }
    on_windows() { under_wine "$python" -m tests.windows.moved_data "Z:$WINE_SCRATCH/$1" 127.0.0.1:9051 "$2"; }
    on_linux first 0 && on_windows first 1 && on_linux first 2 &&
        on_windows second 0 && on_linux second 1 && on_windows second 2
}

start_wine() {
    ip link set lo up
    unset DISPLAY WAYLAND_DISPLAY PYTHONDONTWRITEBYTECODE "${!PIP_@}"
    export PYTHONUTF8=1  # the default from Python 3.15 on
    export LANG=C.UTF-8 WINEDEBUG=-all WINEPREFIX=$WINE_SCRATCH/prefix WINEPATH=Z:$place/python/Library/bin
    # The last of these prefers Microsoft's C library, which comes with Python, to Wine's.
    export WINEDLLOVERRIDES="mscoree=;mshtml=;winedbg.exe=;winemenubuilder.exe=;mountmgr.sys=;ucrtbase=n,b"
    export PIP_NO_INDEX=1 PIP_FIND_LINKS=file:///Z:${place// /%20}/wheels PIP_DISABLE_PIP_VERSION_CHECK=1
    mkdir -- "$WINEPREFIX"
    "$wineserver" --persistent
    create_prefix
}

run_tests() {
    local status=0
    cp -- tests/windows/as_python_3_15.py "$place/python/Lib/sitecustomize.py" # also for the tests' own environments
    if ! is_installed; then
        install_package
        echo "$stamp" >"$place/installed"
    fi
    if [ $# = 0 ]; then
        move_data || status=1
        set -- tests/windows tests/modules/core/storage
    fi
    under_wine "$python" -m pytest -p no:cacheprovider --durations=5 -rsfE "$@" && return "$status"
}

cd -- "$root"
if [ -n "${WINE_SCRATCH:-}" ]; then # the last line has started this script again, inside the namespaces
    trap 'exit 130' INT TERM
    start_wine
    # Without its server, Wine's programs hang.
    { "$wineserver" --wait && die "Wine's server has crashed, so the tests have no result: see --help"; } &
    watchdog=$!
    run_tests "$@" &
    status=0
    wait -n "$watchdog" $! || status=$?
    kill "$watchdog" 2>/dev/null && "$wineserver" --kill
    exit "$status"
fi
isolated=(unshare --net --pid --mount-proc --kill-child)
"${isolated[@]}" true 2>/dev/null || die "cannot create namespaces: run this as root on Linux"
install_wine
ensure_environment run
if ! is_installed; then
    download_python
    download_packages
fi
scratch=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-wine-XXXXXX")
trap 'rm -rf -- "$scratch"' EXIT
WINE_SCRATCH=$scratch TMPDIR=$scratch "${isolated[@]}" "$root/scripts/$program" "$@"
