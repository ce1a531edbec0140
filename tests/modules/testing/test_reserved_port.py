"""The reservation of a stopped node's port."""

from unittest.mock import patch

from raftkv.tools.local.ports import ReservedPort


def test_port_that_a_killed_node_still_holds_on_windows_is_no_error():
    port = ReservedPort()
    port.close()
    with patch("socket.socket.bind", side_effect=PermissionError) as bind:
        port.hold()
    bind.assert_called_once_with(("127.0.0.1", port.number))
