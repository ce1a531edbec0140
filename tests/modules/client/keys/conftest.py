"""The tests of this folder use real nodes."""

from tests.modules.client.real_nodes import addresses, client, nodes  # noqa: F401
