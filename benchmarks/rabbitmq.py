"""A cluster of three RabbitMQ nodes on the loopback interface, from Debian's package rabbitmq-server."""

import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests.support.processes import free_addresses, wait_until

PROGRAMS = Path("/usr/lib/rabbitmq/bin")
"""The programs in /usr/sbin would use the system's user and directories."""
_NODES = [f"rabbit{number}@localhost" for number in range(3)]


def kill(process: subprocess.Popen) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


@contextmanager
def rabbitmq() -> Iterator[tuple[str, None]]:
    """Yields the URL of the first node. A queue that is declared there has its leader there."""
    epmd, *ports = [address.rpartition(":")[2] for address in free_addresses(7)]
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        home = Path(directory)
        env = {
            "PATH": os.environ["PATH"],
            "LANG": "C.UTF-8",
            "HOME": directory,
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": epmd,
            "ERL_FLAGS": "-kernel inet_dist_use_interface {127,0,0,1}",
            "RABBITMQ_CONF_ENV_FILE": str(home / "environment"),
            "RABBITMQ_CONFIG_FILE": str(home / "rabbitmq.conf"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "plugins"),
            "RABBITMQ_MNESIA_BASE": directory,
            "RABBITMQ_LOG_BASE": directory,
            "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
        }
        settings = ["peer_discovery_backend = classic_config", f"classic_config.nodes.1 = {_NODES[0]}"]
        (home / "rabbitmq.conf").write_text("".join(f"cluster_formation.{line}\n" for line in settings))
        output = stack.enter_context((home / "output").open("w"))

        def start(*command: str | Path, **variables: str) -> subprocess.Popen:
            how = {"env": env | variables, "cwd": home, "stdout": output, "start_new_session": True}
            stack.callback(kill, process := stack.enter_context(subprocess.Popen(command, **how)))
            return process

        start("epmd")
        for count, name in enumerate(_NODES, 1):
            own = {"RABBITMQ_NODE_PORT": ports[count - 1], "RABBITMQ_DIST_PORT": ports[-count]}
            start(PROGRAMS / "rabbitmq-server", RABBITMQ_NODENAME=name, **own)
            wait_until(lambda n=count: (home / "output").read_text().count("completed with") == n, f"{name} starts")
        check = start(PROGRAMS / "rabbitmqctl", "--node", _NODES[0], "await_online_nodes", "3", "--timeout", "30")
        assert check.wait() == 0, "the nodes of RabbitMQ have formed no cluster"
        yield f"amqp://127.0.0.1:{ports[0]}", None
