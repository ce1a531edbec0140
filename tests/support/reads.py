"""Shows whether a leader's reads are confirmed on ConfirmStream."""

import re
import ssl
import urllib.request

from tests.support.processes import wait_until


def confirm_streams(node, ca=None):
    """How many such streams a leader has opened to this node."""
    context = ca and ssl.create_default_context(cafile=ca)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    with opener.open(f"{'https' if ca else 'http'}://{node.address}/metrics", timeout=60) as response:
        found = re.search(r'(?m)^grpc_server_started_total\{.*"ConfirmStream".*\} (\d+)', response.read().decode())
    return int(found[1]) if found else 0


def read_until_connected(client, voters, ca=None):
    def are_connected():
        client.get("k")
        return all(confirm_streams(node, ca) for node in voters)

    wait_until(are_connected, "the leader has a stream to each voter")
