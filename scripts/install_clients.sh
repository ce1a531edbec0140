#!/usr/bin/env bash
# Installs the programs with which tests/grpc_interop and tests/etcd call a node as others do: gRPC's clients for Go
# and Node,
# nghttp and h2load, etcd with its clients and its unit, kubeadm, Prometheus' promtool, three proxies, and for
# tests/browser Chromium and the accessibility checker axe. Compose and systemd-analyze check the files of `raftkv setup`,
# and Helm renders the chart.
# They go to .venv-clients, except for the system's packages.
# Prints one line that names what could not be installed; the tests that need it are skipped. Later runs install only
# what is missing.
#
#   scripts/install_clients.sh               what the tests need
#   scripts/install_clients.sh benchmarks    what the benchmarks need: etcd 3.5, its Go client, Kubernetes' servers, Redis

# shellcheck source=scripts/internal/lib.sh
. "$(dirname -- "${BASH_SOURCE[0]}")/internal/lib.sh"
case "$*" in
-h | --help) show_help && exit ;;
"" | benchmarks) purpose=${1:-tests} ;;
*) wrong_usage "$* is not known" ;;
esac
set +e
place=$root/.venv-clients
missing=()
mkdir -p "$place"

# system_packages: of Debian; Go's packages are sources in a GOPATH.
system_packages() {
    command -v go >/dev/null || echo golang-go
    [ -d /usr/share/gocode/src/google.golang.org/grpc ] || echo golang-google-grpc-dev
    [ -d /usr/share/gocode/src/go.etcd.io/etcd/clientv3 ] || echo golang-etcd-server-dev
    [ "$purpose" = tests ] || return
    command -v nghttp >/dev/null && command -v h2load >/dev/null || echo nghttp2-client
    command -v etcdctl >/dev/null || echo etcd-client
    command -v chromium >/dev/null || echo chromium
    command -v zstd >/dev/null || echo zstd
    command -v systemd-analyze >/dev/null || echo systemd
    [ "${RAFTKV_LONG_TESTS:-0}" != 1 ] || "$place/haproxy" -v >/dev/null 2>&1 ||
        { apt-get update >/dev/null 2>&1; LC_ALL=C apt-cache depends haproxy | awk '$1 == "Depends:" && $2 ~ /^lib/ { print $2 }'; }
}

# python_client NAME PACKAGE...: each has an environment of its own, since their dependencies exclude each other.
python_client() {
    local name=$1 pins=$root/constraints.txt
    shift
    [ -f "$place/$name/installed" ] && return
    if [[ $* = *protobuf* ]]; then # the client names its own version
        pins=$place/constraints.txt
        grep -v '^protobuf==' "$root/constraints.txt" >"$pins"
    fi
    { "$(require_python)" -m venv --clear "$place/$name" &&
        with_pins "$pins" "$place/$name/bin/python" -m pip install -q --disable-pip-version-check "$@" &&
        touch "$place/$name/installed"; } >/dev/null 2>&1 || missing+=("$name")
}

# go_client NAME SOURCE
go_client() {
    [ -x "$place/$1" ] && [ ! "$root/$2" -nt "$place/$1" ] && return
    GO111MODULE=off GOPATH=/usr/share/gocode GOCACHE=$place/go-cache \
        go build -o "$place/$1" "$root/$2" >/dev/null 2>&1 || missing+=("$1")
}

# packaged_program NAME PACKAGE [FOLDER]: only this program of Debian's package, which would also start a server.
packaged_program() {
    command -v "$1" >/dev/null || [ -x "$place/$1" ] && return
    (cd "$place" && { apt-get download "$2" || { apt-get update && apt-get download "$2"; }; } &&
        dpkg-deb --fsys-tarfile "$2"_*.deb | tar -x --strip-components=3 "./usr/${3:-bin}/$1") >/dev/null 2>&1
    rm -f "$place/$2"_*.deb
    [ -x "$place/$1" ] || missing+=("$1")
}

# etcd_service: the unit and the environment file of Debian's package.
etcd_service() {
    [ -d "$place/etcd-service" ] && return
    local scratch
    scratch=$(mktemp -d)
    (cd "$scratch" && { apt-get download etcd-server || { apt-get update && apt-get download etcd-server; }; } &&
        dpkg-deb -x etcd-server_*.deb files && rm -r files/usr/{bin,share} && mv files "$place/etcd-service") >/dev/null 2>&1 ||
        missing+=("etcd's unit (needs Debian's apt)")
    rm -rf -- "$scratch"
}

# conda_program DIRECTORY PROGRAM ARGUMENT...: of conda-forge, for what Debian does not package.
conda_program() {
    [ -x "$place/$1/bin/$2" ] || micromamba create -q -y -p "$place/$1" -c conda-forge "${@:3}" >/dev/null 2>&1 ||
        missing+=("$2 (needs micromamba)")
}

# newer_etcd: etcd, etcdctl and etcdutl of Debian 13, which also run on Debian 12. They come from the mirror that apt uses,
# with package lists in a temporary directory, so the system's sources stay as they are.
newer_etcd() {
    [ -x "$place/etcd-3.5/etcdutl" ] && return
    local scratch
    scratch=$(mktemp -d)
    (
        cd "$scratch" && mkdir -p lists/partial "$place/etcd-3.5" || exit
        apt=(-o Dir::State::lists="$scratch/lists" -o Dir::Cache="$scratch" -o Acquire::Languages=none)
        mirror() {
            # shellcheck disable=SC2016 # a field of apt, not a command
            apt-get "$@" indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1 | grep .
        }
        address=$(mirror || { apt-get "${apt[@]}" update >/dev/null; mirror "${apt[@]}"; }) || exit
        echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $address trixie main" >sources.list
        apt+=(-o Dir::Etc::sourcelist="$scratch/sources.list" -o Dir::Etc::sourceparts=-)
        apt-get "${apt[@]}" update && apt-get "${apt[@]}" download etcd-server etcd-client &&
            dpkg-deb -x etcd-server_*.deb files && dpkg-deb -x etcd-client_*.deb files &&
            mv files/usr/bin/{etcd,etcdctl,etcdutl} "$place/etcd-3.5/"
    ) >/dev/null 2>&1 || missing+=("etcd 3.5 (needs Debian's apt)")
    rm -rf -- "$scratch"
}

report() {
    [ ${#missing[@]} = 0 ] || { IFS=, && echo "these clients could not be installed: ${missing[*]}"; }
}

if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    mapfile -t packages < <(system_packages)
    [ ${#packages[@]} = 0 ] ||
        { apt-get update -qq && apt-get install -y -qq --no-install-recommends "${packages[@]}"; } >/dev/null 2>&1
fi
newer_etcd
if [ "$purpose" = benchmarks ]; then
    [ -d /usr/share/gocode/src/go.etcd.io/etcd/clientv3 ] || missing+=(golang-etcd-server-dev)
    command -v redis-server >/dev/null || conda_program redis redis-server redis-server # Debian's would start a server
    conda_program kubernetes kube-apiserver --no-deps 'kubernetes-server=1.34' # its dependencies are for workers
    report
    exit
fi
for name in nghttp h2load etcdctl chromium systemd-analyze; do
    command -v "$name" >/dev/null || missing+=("$name")
done

packaged_program promtool prometheus
packaged_program etcd etcd-server
etcd_service
conda_program kubeadm kubeadm --no-deps 'kubernetes-node=1.34'
if [ "${RAFTKV_LONG_TESTS:-0}" = 1 ]; then
    conda_program traefik traefik traefik
    packaged_program nginx nginx sbin
    packaged_program haproxy haproxy sbin
fi
conda_program helm helm kubernetes-helm=4
conda_program compose docker-compose docker-compose
python_client etcd3 'etcd3==0.12.0' 'protobuf==3.20.3' # its generated code is from before protobuf 4
python_client aetcd 'aetcd==1.0.0'
python_client etcd3gw 'etcd3gw>=2.7'
python_client reflection grpcio-reflection grpcio-health-checking

node_packages=(etcd3 @grpc/grpc-js axe-core)
node_versions=(etcd3@1.1.2 @grpc/grpc-js@1.14.7 axe-core@4.14.2)
[ "${UNPINNED:-}" != 1 ] || node_versions=("${node_versions[@]%%.*}") # the newest of each major version
if [ "$(cd "$place/node_modules" 2>/dev/null && ls -d "${node_packages[@]}" 2>/dev/null | wc -l)" != 3 ]; then
    npm install --silent --no-audit --no-fund --fetch-retries 1 --fetch-timeout 30000 --prefix "$place" \
        "${node_versions[@]}" >/dev/null 2>&1 || missing+=("npm's etcd3, grpc-js and axe-core")
fi

go_client go_client tests/harness/etcd/programs/go_client.go
go_client go_restarts tests/harness/etcd/programs/go_restarts.go
go_client grpc_go_client tests/grpc_interop/go_client.go

report
