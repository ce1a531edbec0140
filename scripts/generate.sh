#!/usr/bin/env bash
# Generates the code in raftkv/wire from raft.proto and from the .proto files in the folders of raftkv/wire.
#
#   scripts/generate.sh            writes the code
#   scripts/generate.sh --check    writes nothing; exit status 1 if the code there is not what the .proto files give
#
# The tools are pinned, and live in .venv-generate, so that the code changes only with the .proto files. It demands
# at least the tools' version of grpcio, which is therefore the lower bound in pyproject.toml.

# shellcheck source=scripts/internal/lib.sh
. "$(dirname -- "${BASH_SOURCE[0]}")/internal/lib.sh"

tools=(grpcio-tools==1.86.1 grpcio==1.86.1 protobuf==7.37.1 mypy-protobuf==5.1.0)
names=(etcd/{kv,auth,rpc,lock,election} standard/{health,reflection})
sources=(raft.proto)
generated=(raft_pb2.py raft_pb2.pyi raft_pb2_grpc.py raft_pb2_grpc.pyi)
for name in "${names[@]}"; do
    sources+=("raftkv/wire/$name.proto")
    generated+=("${name}_pb2.py" "${name}_pb2.pyi")
done
environment=$root/.venv-generate

install_tools() {
    local stamp="$root ${tools[*]}"
    if [ -x "$environment/bin/python" ] && [ "$(cat "$environment/installed" 2>/dev/null)" = "$stamp" ]; then
        return
    fi
    ensure_environment run
    echo "installing the pinned generator into .venv-generate (once)" >&2
    { "$root/.venv/bin/python" -m venv --clear "$environment" &&
        "$environment/bin/python" -m pip install --quiet --disable-pip-version-check --only-binary :all: "${tools[@]}"; } \
        >"$root/.venv-generate.log" 2>&1 ||
        die "cannot install the pinned tools: $(grep -i error "$root/.venv-generate.log" | tail -n 1)"
    printf '%s\n' "$stamp" >"$environment/installed"
}

# generate DIRECTORY: the code, below DIRECTORY/raftkv/wire.
generate() {
    (
        cd -- "$root"
        # "raftkv/wire=." registers the file as raftkv/wire/raft.proto, though it lies at the top.
        PATH=$environment/bin:$PATH "$environment/bin/python" -m grpc_tools.protoc -Iraftkv/wire=. \
            --python_out="$1" --pyi_out="$1" --grpc_python_out="$1" --mypy_grpc_out=quiet:"$1" raftkv/wire/raft.proto &&
            "$environment/bin/python" -m grpc_tools.protoc -I. --python_out="$1" --pyi_out="$1" "${sources[@]:1}"
    ) || die "the .proto files do not compile"
    use_own_pool "$1/raftkv/wire/raft_pb2.py"
    local name
    for name in raft "${names[@]}"; do
        remove_version_check "$1/raftkv/wire/${name}_pb2.py"
    done
}

# remove_version_check FILE: protoc makes the code refuse any protobuf older than itself, also the lower bound in
# pyproject.toml, whose own protoc has no build for Python 3.15. test_packaging.py runs the code with that version.
remove_version_check() {
    sed -e '/ import runtime_version /d' -e '/^_runtime_version.ValidateProtobufRuntimeVersion($/,/^)$/d' "$1" >"$1.new"
    mv -- "$1.new" "$1"
}

# use_own_pool FILE: protoc has no option for another pool than the default one. See raftkv/wire/pool.py.
use_own_pool() {
    sed -e 's/^DESCRIPTOR = _descriptor_pool.Default()/DESCRIPTOR = _pool/' \
        -e 's/^_builder.BuildTopDescriptorsAndMessages/_define_classes/' \
        -e '/protoc_insertion_point(imports)/i\
try:\
\  from raftkv.wire.pool import POOL as _pool, define_classes as _define_classes\
except ImportError:  # this file is used without the package\
\  _pool, _define_classes = _descriptor_pool.Default(), _builder.BuildTopDescriptorsAndMessages
' "$1" >"$1.new"
    mv -- "$1.new" "$1"
}

# Checksums, in the form of sha256sum, of the .proto files and of the code in raftkv/wire.
checksums() {
    cd -- "$root"
    if command -v sha256sum >/dev/null; then
        sha256sum "${sources[@]}" "${generated[@]/#/raftkv/wire/}"
    else
        shasum -a 256 "${sources[@]}" "${generated[@]/#/raftkv/wire/}"
    fi
}

check() {
    [ "$(checksums)" = "$(cat "$root/raftkv/wire/SHA256SUMS")" ] ||
        die "raftkv/wire does not belong to the .proto files: run scripts/generate.sh"
    install_tools
    scratch=$(mktemp -d)
    trap 'rm -rf -- "$scratch"' EXIT
    generate "$scratch"
    local name
    for name in "${generated[@]}"; do
        cmp -s -- "$scratch/raftkv/wire/$name" "$root/raftkv/wire/$name" ||
            die "raftkv/wire/$name is not what the .proto files give: run scripts/generate.sh"
    done
}

case "$#:${1:-}" in
0:)
    install_tools
    generate "$root"
    checksums >"$root/raftkv/wire/SHA256SUMS"
    ;;
1:--check) check ;;
1:-h | 1:--help) show_help ;;
*) wrong_usage "unknown argument: $*" ;;
esac
