"""An implementation of gRPC on plain sockets: a server, and a client for long streams.

    frames.py       encodes and decodes HTTP/2 frames
    hpack.py        decodes header blocks
    headers.py      encodes and decodes gRPC's headers
    errors.py       the error with which a call fails
    messages.py     decodes gRPC messages, and decompresses them
    http2.py        one end of an HTTP/2 connection, without I/O
    channel.py      a socket to which any thread can send
    loop.py         a thread that reads many connections
    call.py         a call at the server
    connection.py   a client's connection at the server
    counting/       counts calls, their bytes and their time
    methods.py      the methods of a server, by path
    server.py       the server, with its connections and loops
    stream.py       a call to another server
    sockets/        opens sockets, and counts what the clients at one address use
    tls/            TLS for the server and for streams
    transports.py   chooses between these streams and grpcio's
    grpcio/         the server, its calls and the streams on grpcio, for those who prefer it

In grpcio, a message passes through three threads on each side, which takes more time than the node's own work. Here the
thread that reads a message usually also processes it, and the thread that has a response sends it.

The server accepts compressed messages (gzip, deflate), but compresses no responses, and has neither push nor
priorities. It enforces deadlines.

* Silence: a caller that waits for a response pings after 2 s, and gives the connection up after 12 s. Further pings
  wait five minutes, as gRPC's servers demand; meanwhile TCP's keepalive notices a machine that has gone. The server
  pings a client with open calls after 10 s, and ends them after another 10 s. The connection stays open, for a client
  that was only suspended. On Linux, a client stream without pending requests or waits stays too, because an idle
  `Client` reads no pings. TCP's keepalive ends it about 30 s after the client's machine has failed.
* Limits: a call may have 16 KiB of headers, and 1 MiB of requests in transit; a member's stream 16 MiB. Calls that wait
  for their turn may have 64 MiB together.
* Shutdown: a node first asks its clients to start no more calls (GOAWAY), accepts those already on their way, and then
  names the last one, so that clients can repeat later ones elsewhere. It stops its replica only after it has responded
  to the accepted calls.
"""

from enum import Enum


class StatusCode(Enum):
    """The status codes of gRPC. This is a copy of `grpc.StatusCode`, because importing grpcio would make a node's start
    take a sixth longer."""

    OK = 0, "ok"
    CANCELLED = 1, "cancelled"
    UNKNOWN = 2, "unknown"
    INVALID_ARGUMENT = 3, "invalid argument"
    DEADLINE_EXCEEDED = 4, "deadline exceeded"
    NOT_FOUND = 5, "not found"
    ALREADY_EXISTS = 6, "already exists"
    PERMISSION_DENIED = 7, "permission denied"
    RESOURCE_EXHAUSTED = 8, "resource exhausted"
    FAILED_PRECONDITION = 9, "failed precondition"
    ABORTED = 10, "aborted"
    OUT_OF_RANGE = 11, "out of range"
    UNIMPLEMENTED = 12, "unimplemented"
    INTERNAL = 13, "internal"
    UNAVAILABLE = 14, "unavailable"
    DATA_LOSS = 15, "data loss"
    UNAUTHENTICATED = 16, "unauthenticated"

    # Use the faster hash of `object`: each call's status is counted in a dict, and `Enum.__hash__` is written in
    # Python.
    __hash__ = object.__hash__
