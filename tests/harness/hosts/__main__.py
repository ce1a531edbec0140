"""Fills the cache ahead of the tests under systemd. Prints one line if they will be skipped."""

from tests.harness.hosts.cache import NoHosts, this_tree
from tests.harness.hosts.hosts import Network

try:
    with Network() as network:
        network.host(1).boot(this_tree())
except NoHosts as reason:
    print("there are no test hosts:", *str(reason).split())
