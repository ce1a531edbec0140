#!/bin/bash
# Starts a Kubernetes of one node in a test host, for kubernetes.py. It has no kube-proxy, and enforces no limits.
set -euo pipefail
tools=/mnt/kubernetes

service() {
    systemd-run -q -u "k-$1" -p Restart=always -p RestartSec=2 \
        nsenter --net=/run/node "$(PATH=$tools/bin:$PATH command -v "$1")" "${@:2}"
}

start_runtime() {
    systemctl disable -q --now docker.socket
    # The plugin would switch forwarding on for a gateway of its own, and /proc/sys is read-only.
    ip -batch - <<END
link add cni0 up address 02:00:00:00:00:01 type bridge
address add 10.0.1.1/24 dev cni0
link set lo up
address add 10.0.0.1/32 dev lo
END
    echo '{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0",
        "ipam": {"type": "host-local", "subnet": "10.0.1.0/24"}}]}' >/etc/cni/net.d/pods.conflist
    cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.example.com/pause:1"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
cni.bin_dir = "$tools/cni/usr/lib/cni"
END
    service containerd
}

import_images() {
    { echo /usr/bin/sleep && ldd /usr/bin/sleep | grep -o '/[^ ]*'; } | cut -c2- | tar -chf layer.tar -C / -T -
    cat >config.json <<END
{"architecture": "$(dpkg --print-architecture)", "os": "linux", "config": {"Entrypoint": ["/usr/bin/sleep", "infinity"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -c-64)"]}}
END
    echo '[{"Config": "config.json", "RepoTags": ["registry.example.com/pause:1"], "Layers": ["layer.tar"]}]' >manifest.json
    tar -cf pause.tar manifest.json config.json layer.tar
    until ctr version &>/dev/null; do sleep 0.2; done
    for each in pause.tar /mnt/share/*.tar; do ctr -n k8s.io images import "$each"; done
}

# One self-signed certificate is the CA, the server and the administrator.
start_control_plane() {
    openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out crt -subj /O=system:masters/CN=admin \
        -addext subjectAltName=IP:10.0.0.1 2>/dev/null
    kubectl config set-cluster k --server https://10.0.0.1:6443 --certificate-authority "$PWD/crt"
    kubectl config set-credentials k --client-certificate "$PWD/crt" --client-key "$PWD/key"
    kubectl config set-context k --cluster k --user k
    kubectl config use-context k
    service etcd --data-dir /var/lib/etcd --unsafe-no-fsync
    service kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.0.0.1 \
        --service-cluster-ip-range 10.0.2.0/24 --{tls-cert,client-ca,service-account-key}-file="$PWD/crt" \
        --{tls-private-key,service-account-signing-key}-file="$PWD/key" --service-account-issuer test \
        --kubelet-client-certificate "$PWD/crt" --kubelet-client-key "$PWD/key" --kubelet-preferred-address-types InternalIP
    until kubectl get --raw /readyz &>/dev/null; do sleep 1; done
    for each in kube-controller-manager kube-scheduler; do
        service $each --kubeconfig ~/.kube/config --leader-elect=false --secure-port 0
    done
}

start_node() {
    cat >kubelet.yaml <<END
--- # YAML, not JSON
{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, featureGates: {KubeletInUserNamespace: true},
 cgroupsPerQOS: false, enforceNodeAllocatable: [], failSwapOn: false, oomScoreAdj: 0, makeIPTablesUtilChains: false,
 localStorageCapacityIsolation: false, evictionHard: {nodefs.available: 0%}, imageGCHighThresholdPercent: 100,
 clusterDNS: [10.0.1.1], clusterDomain: cluster.local, resolvConf: "", syncFrequency: 3s,
 authentication: {x509: {clientCAFile: $PWD/crt}}}
END
    service kubelet --config "$PWD/kubelet.yaml" --kubeconfig ~/.kube/config --node-ip 10.0.0.1
    # There is no forwarder, so no lookup leaves the host.
    printf '%s\n' '. {' 'bind 10.0.1.1' 'kubernetes cluster.local {' "kubeconfig $HOME/.kube/config k" '}' '}' >Corefile
    service coredns -conf "$PWD/Corefile"
    echo nameserver 10.0.1.1 >/etc/resolv.conf
    kubectl wait --for=create node/host1 --timeout=180s
    kubectl wait --for=condition=Ready node/host1 --timeout=180s
}

# The kubelet applies fsGroup to a `local` volume, but not to a hostPath.
create_volumes() {
    for n in $(seq 20); do
        mkdir -p "/var/lib/volumes/$n"
        echo "---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: v$n}, spec: {capacity: {storage: 100Gi},
 accessModes: [ReadWriteOnce], local: {path: /var/lib/volumes/$n}, nodeAffinity: {required: {nodeSelectorTerms:
 [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}}}"
    done | kubectl apply -f - >/dev/null
}

mkdir -p /etc/cni/net.d /etc/kube
cd /etc/kube
ln -s /opt/raftkv/bin/raftkv $tools/bin/kubectl /usr/local/bin
start_runtime
import_images
start_control_plane
start_node
create_volumes
