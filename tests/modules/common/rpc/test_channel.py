"""`Channel`: a socket to which several threads send."""

from threading import Thread
from typing import cast

from raftkv.common.rpc.channel import Channel
from raftkv.common.rpc.tls.secure_socket import SecureSocket


class Writer(Channel):
    """Sends whole texts, and records what its socket gets. It is its own socket."""

    def __init__(self) -> None:
        super().__init__(cast(SecureSocket, self))
        self.sent = b""
        self.next_texts = [b"second", b"third"]
        """Another thread writes the first of these while the socket takes data."""

    def write(self, text: bytes) -> None:
        with self.lock:
            self.out.write(text)
        self.push()

    def send(self, data: bytes, _: int) -> int:
        if self.next_texts:
            other = Thread(target=self.write, args=(self.next_texts.pop(0),))
            other.start()
            other.join(10)
        self.sent += data
        return len(data)

    def _await_writable(self) -> None:
        raise AssertionError("the socket takes everything")


def test_thread_that_sends_also_sends_what_others_write_meanwhile() -> None:
    writer = Writer()
    writer.write(b"first")
    assert writer.sent == b"firstsecondthird"
