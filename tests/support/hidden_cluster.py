"""Three nodes as a client outside their network sees them: the addresses that they advertise lead nowhere."""

import socket
import time
from contextlib import ExitStack, contextmanager

from raftkv import Client, Error
from raftkv.testing.cluster import has_all_features
from tests.support.processes import Cluster, free_addresses, wait_until
from tests.support.stalling_proxy import stalling_proxy


class HiddenCluster:
    def __init__(self, stack, directory, settings, access, programs, has_own_sessions):
        self._stack, self.access = stack, access
        addresses = free_addresses(9)
        self.published, self.advertised = dict(enumerate(addresses[3:6], 1)), dict(enumerate(addresses[6:], 1))
        self.nodes = nodes = stack.enter_context(Cluster(directory, addresses=addresses[:3], is_forked=not programs))
        if has_own_sessions:
            nodes.launcher = lambda _: ["setsid"]
        current = nodes.program
        for id in self.published:
            own = {"CLIENT_LISTEN": self.published[id], "CLIENT_ADVERTISE": self.advertised[id]}
            if settings.get("TRANSPORT") == "grpcio":  # it has only one port
                self.published[id] = nodes[id].address
                del own["CLIENT_LISTEN"]
            nodes.config, nodes.program = directory / f"{id}.ini", programs.get(id, current)
            nodes.configure({"ELECTION_TIMEOUT": 3, "BCRYPT_COST": 4, **own, **settings})
            nodes[id].launch()
            if id == 2 and programs:  # two new nodes would found a cluster that an old one can't join
                wait_until(lambda: "belongs to cluster" in nodes[1].log, "the first two have founded the cluster")
        for node in nodes.nodes:
            node.wait_ready()
        with self.inside() as client:
            client.put("ready", "")
            wait_until(lambda: [m.address for m in client.members()] == addresses[6:], "the addresses are advertised")
            wait_until(lambda: self._is_settled(client), "all have their votes, and know these addresses")
        self.lead(2)

    def _is_settled(self, client):
        statuses = client._cluster.statuses(time.monotonic() + 60)
        replies = {reply.id: reply for _, reply in statuses if has_all_features(reply)}
        known = [{member.id: member.address for member in reply.members} for reply in replies.values()]
        return known == [self.advertised] * 3

    def inside(self):
        """A client that reaches all members."""
        return Client([*self.published.values()], 60, **self.access)

    def lead(self, id):
        def leads():
            try:
                client.transfer_leadership(id)
            except Error:  # on a busy machine, it may not be elected in time
                return False
            client.set("ready", "")
            return all(row.leader_id == id for row in client.status())

        with self.inside() as client:
            wait_until(leads, f"member {id} leads, and all follow it")

    def proxy(self, *ids, at=":0"):
        """A port-forward to one member, or a load balancer over several."""
        proxy = self._stack.enter_context(stalling_proxy(self.published[ids[0]], int(at.rpartition(":")[2])))
        proxy.targets = [self.published[id] for id in ids]
        return proxy

    @contextmanager
    def dropping(self):
        """Meanwhile the advertised addresses are silent: nothing accepts, and a full backlog drops further packets."""
        with ExitStack() as stack:
            for address in self.advertised.values():
                stack.enter_context(socket.create_server(("127.0.0.1", int(address.rpartition(":")[2])), backlog=0))
            yield


@contextmanager
def hidden_cluster(directory, settings=None, access=None, programs=None, has_own_sessions=False):
    """Member 2 leads. `access` has the arguments of a client with all rights; `programs` those of other releases.
    `has_own_sessions` is as in `SecuredCluster`."""
    with ExitStack() as stack:
        yield HiddenCluster(stack, directory, settings or {}, access or {}, programs or {}, has_own_sessions)
