"""Builds raftkv's images by the last stage of deploy/Dockerfile, and gives them to hosts. Nothing is pulled.

There are two stand-ins. The hosts' own Debian takes the place of Python's image. Their venv, with raftkv as plain
Python, takes the place of the first stage, which would compile for minutes.
"""

import shutil

from tests.harness.hosts.cache import cached, execute, release, this_tree
from tests.harness.hosts.hosts import FOR_CONTAINERS, Network

IMAGE = "registry.example.com/raftkv:3.0.0"
"""That of this tree, by the name that the manual gives it."""
OLD_IMAGE = "registry.example.com/raftkv:2.0.0"

_IMPORT_PYTHON = """
    set -o pipefail; cd /
    tar -c --exclude={'*docker*','*containerd*','*systemd*',ssh,openssh,ctr,runc,gconv} bin lib* sbin usr etc \
        --no-recursion tmp | docker import -c 'ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin' - python:debian-slim
"""
_BUILD = """
    mkdir -p stage/opt context && cp -a /opt/raftkv stage/opt
    docker build --network none --build-arg PYTHON=debian --build-context build=stage -f /mnt/share/Dockerfile \
        -t {name} context
    docker save -o /mnt/built/image.tar {name}
    docker builder prune --all --force
    systemctl stop docker.socket docker
"""


def archive(name):
    """One of these images, as `docker save` writes it."""
    return _built(name) / "image.tar"


def boot_with_images(host):
    """Boot a host that has no raftkv, but both images in its Docker."""
    if not (host.directory / "docker").exists():
        _copy_images(_built(IMAGE), host)
    return host.boot(flags=[*FOR_CONTAINERS, host.volume("/var/lib/docker")])


def _copy_images(built, host):
    target = host.directory / "docker"
    execute("mkdir", "-p", target)
    execute("cp", "-a", built / "docker/image", target)
    execute("cp", "-al", built / "docker/overlay2", target)  # layers never change


def _built(name):
    def build(place):
        with Network() as network:
            host = network.host(1)
            shutil.copy(program.source / "deploy/Dockerfile", network.share)
            if earlier:
                _copy_images(earlier, host)
            host.boot(program, [*FOR_CONTAINERS, host.volume("/var/lib/docker"), f"--bind={place}:/mnt/built"])
            host.run(("" if earlier else _IMPORT_PYTHON) + _BUILD.format(name=name), 900)
            host.cut_power()
            (host.directory / "docker").rename(place / "docker")

    program = release() if name == OLD_IMAGE else this_tree()
    earlier = None if name == OLD_IMAGE else _built(OLD_IMAGE)
    return cached("image", (name, program, earlier, _IMPORT_PYTHON, _BUILD), build)
