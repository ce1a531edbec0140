"""The tests of this folder use real nodes."""

from tests.modules.client.real_nodes import addresses, client, no_exchanges, nodes  # noqa: F401
