"""A Kubernetes of one node in a test host, with a real kubelet, containerd and CoreDNS."""

import os
import shlex
import shutil
import zipfile

from tests.harness.hosts.cache import HERE, NoHosts, cached, execute, this_tree
from tests.harness.hosts.hosts import FOR_CONTAINERS, Computer
from tests.harness.hosts.images import IMAGE, OLD_IMAGE, archive
from tests.harness.hosts.manual import blocks
from tests.harness.hosts.writer import Writer

KUBECTL = "kubectl --namespace store"
ROLLED_OUT = f"{KUBECTL} rollout status statefulset kv --timeout 400s"
_PACKAGES = "kubernetes-server=1.34", "kubernetes-node=1.34", "kubernetes-client=1.34", "coredns", "etcd"
_IN_USER_NAMESPACE = "--private-users=identity", "--private-users-ownership=off", "--network-namespace-path="
"""Only in a user namespace does the kubelet accept a read-only /proc/sys."""


def _fetch_tools(place):
    if not shutil.which("micromamba"):
        raise NoHosts("Kubernetes is installed by micromamba, which is not on PATH")
    execute("micromamba", "create", "-qy", "-p", place / "conda", "-c", "conda-forge", *_PACKAGES, error=NoHosts)
    (place / "bin").symlink_to("conda/bin")
    execute("sh", "-ec", 'cd "$0"; apt-get download containernetworking-plugins; dpkg -x *.deb cni', place)


def _first_steps():
    return blocks("kubernetes.md", "Start the cluster")[0].replace("8GiB", "1GiB") + ROLLED_OUT


class Kubernetes(Computer):
    """Commands run on the node, which has kubectl and raftkv, and resolves the pods' names."""

    def __init__(self, network):
        self.network, host = network, network.host(1)
        for number, name in enumerate((OLD_IMAGE, IMAGE)):
            os.link(archive(name), network.share / f"image-{number}.tar")
        shutil.copy(HERE / "kubernetes.sh", network.share)
        tools = f"--bind-ro={cached('kubernetes', _PACKAGES, _fetch_tools)}:/mnt/kubernetes"
        volumes = [host.volume(f"/var/lib/{name}") for name in ("containerd", "kubelet", "volumes")]
        # The host does not own its network namespace. So sshd can't have port 22, and Kubernetes gets a new namespace.
        host.prepare("/etc/ssh/sshd_config.d/port.conf", "Port 2222\n")
        host.boot(this_tree(), [*_IN_USER_NAMESPACE, *FOR_CONTAINERS, tools, *volumes])
        assert {options[:2] for options in host.run("findmnt -Rno OPTIONS /proc/sys").split()} == {"ro"}
        host.run("touch /run/node && unshare --net=/run/node true")
        self.run("/mnt/share/kubernetes.sh", 600)

    def __str__(self):
        return "node"

    def start(self, script, log):
        """As `Admin.start`."""
        return self.network.admin.start(f"exec {shlex.join(self._command(script))}", log)

    def create_cluster(self):
        """Follow the manual, which leaves forward.sh running."""
        self.run(_first_steps(), 600)

    def create_released_cluster(self, program, image):
        """Follow the manual with the last release, and stop its forward.sh."""
        with zipfile.ZipFile(program.wheel) as wheel:
            wheel.extractall(self.network.share / "released")
        commands = _first_steps().replace(IMAGE, image).replace("&\n", "& trap 'kill $!; wait' EXIT\n")
        self.run(f"export PYTHONPATH=/mnt/share/released\n{commands}", 600)

    def printed_steps(self, options):
        """Run `raftkv setup`, and return the commands that it prints."""
        printed = self.run(f"raftkv setup cluster {options}")
        return "\n".join(line for line in printed.splitlines() if line.startswith("  "))

    def show_pods(self):
        self.attempt(f"{KUBECTL} get pods,jobs,pvc; {KUBECTL} logs --selector app=raftkv --prefix --tail 15")

    def writer(self, profile="cluster/apps/shop"):
        command = self._command('exec /opt/raftkv/bin/python /mnt/share/writing.py "$0" "$@"')
        return Writer(self.network, profile, command=shlex.join(command))

    def _command(self, script):
        return self.network.command("on", 1, "nsenter", "--net=/run/node", "bash", "-ec", f"cd; {script}")
