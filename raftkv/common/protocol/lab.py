"""How the nodes of `raftkv lab run` identify themselves to each other and to the command-line client."""

from typing import Final

LAB_PROTOCOL: Final = 1_000_000_000
"""The `Identity.protocol` of lab nodes. It is reserved: a real node refuses any version above its own, so it never
takes a vote request or an entry from a lab node."""
LAB_STATUS: Final = "LAB STATUS"
"""A text request of ServeClient that only a lab node serves. The reply's `values` has one encoded `StatusReply`.
Lab nodes lack the RPC Status, so that neither real nodes nor the client library mistake them for members."""
LAB_VERSION: Final = "lab"
"""The `version` in the reply to LAB_STATUS."""
