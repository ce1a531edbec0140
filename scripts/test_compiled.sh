#!/usr/bin/env bash
# Runs tests with the compiled form of the package, which releases have (setup.py). Arguments go to pytest.
#
#   scripts/test_compiled.sh                           those of the compiled modules, whole nodes and simulated clusters
#   scripts/test_compiled.sh tests/modules/core/raft   some
#
# It compiles a copy of the repository, without optimization. That takes a minute or two.

# shellcheck source=scripts/internal/lib.sh
. "$(dirname -- "${BASH_SOURCE[0]}")/internal/lib.sh"

case "${1:-}" in -h | --help) show_help && exit ;; esac
ensure_environment test
unset PYTHONDONTWRITEBYTECODE
copy=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-compiled-XXXXXX")
trap 'rm -rf -- "$copy"' EXIT
cd -- "$root"
cp -R raftkv generated tests docs scripts deploy benchmarks ./*.py ./*.in ./*.toml raft.proto config.ini \
    ./*.md constraints.txt LICENSE "$copy"
cd -- "$copy"
[ "${UNPINNED:-}" = 1 ] || export PIP_BUILD_CONSTRAINT=constraints.txt
RAFTKV_OPTIMIZE=0 PYTHON=$root/.venv/bin/python scripts/build_wheel.sh wheels
unset PIP_BUILD_CONSTRAINT
"$root/.venv/bin/python" -m zipfile --extract wheels/*.whl built
rm -r raftkv
mv built/raftkv raftkv
ln -s "$root"/{.venv,.venv-clients,.git} . # the tests with etcd and with earlier releases need the last two
export PYTHONPATH=$copy # otherwise forked nodes would import the plain package of .venv
[ $# -gt 0 ] || set -- -n 2 --dist worksteal tests/modules/{core,common,client} \
    tests/modules/server/{peers,node,api,services} tests/modules/tools/daemon/test_main.py tests/{etcd,processes}
.venv/bin/python -m pytest -p no:cacheprovider -rsfE "$@"
# The simulator replaces the clocks and threads of the node and the client, so it needs their plain form.
grep -rlE '_(client|node)__mypyc' --include='*.so' raftkv | xargs rm
.venv/bin/python scripts/simulate.py --seeds 20
