"""The settings of a node, with their defaults and what their values may be."""

import dataclasses
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from raftkv.common.protocol.checks import ENCODING_BYTES, MAX_OPERATIONS, MAX_REQUEST_BYTES
from raftkv.common.protocol.endpoints import parse_endpoints, split_list
from raftkv.common.protocol.operations import Batch, Code, Operation, encode_batch
from raftkv.common.protocol.versions import ETCD_VERSION
from raftkv.server.config.fields import (
    GIB,
    MIB,
    TIB,
    Comparison,
    ConfigError,
    Derived,
    address,
    addresses,
    check,
    choice,
    compared_by,
    endpoints,
    file,
    networks,
    number,
    per_member,
    seconds,
    size,
    switch,
    text,
)

_ONE_OPERATION_BYTES: Final = len(encode_batch(Batch([Operation(Code.SET)])))
"""The size of a batch with one operation, without its key and values."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """Everything that can be tuned about a node. config.ini says what each setting does.

    Raises ConfigError if a value is out of range or if two of them contradict each other.
    """

    # Addresses
    name: str = per_member(text("this member's name in etcd's list of members"))
    etcd_version: str = compared_by(
        Comparison.VALUE, text("the version of etcd that this member reports", ETCD_VERSION)
    )
    listen: str = addresses("listen address, if it differs from the member's address")
    client_listen: str = endpoints("separate listen addresses for clients")
    client_advertise: str = endpoints("addresses that are advertised to clients")
    monitoring_listen: str = endpoints("listen addresses for metrics and health checks only")
    trusted_networks: str = networks("where callers need no login or certificate", "loopback, private")
    transport: str = per_member(choice(("builtin", "grpcio"), "the gRPC implementation to use"))
    http_listen: str = address("with grpcio: where this node serves metrics and other HTTP")

    # Leader leases and elections
    lease_duration: float = seconds(0.4, 0.001, 3600, "how long a leader may serve reads locally")
    leases: str = choice(("auto", "on", "off"), "whether a leader reads without asking a majority")
    clock_drift: float = number(0.01, 0, 0.5, "by what fraction a clock may run too fast or too slow")
    election_timeout: float = seconds(0.5, 0.01, 3600, "without a leader for this long, a follower starts an election")
    heartbeat_interval: float = seconds(0.1, 0.001, 3600, "how often the leader contacts an idle follower")
    leader_priority: int = per_member(
        number(0, -1_000_000, 1_000_000, "the healthy voter with the highest priority leads")
    )

    # Sizes of what clients send
    max_key_bytes: int = size(1024, 1, MIB, "maximum size of a key")
    max_value_bytes: int = size(MIB, 1, 256 * MIB, "maximum size of a value")
    max_batch_bytes: int = size(4 * MIB, 64, GIB, "maximum size of a batch of writes")
    max_batch_operations: int = number(
        10_000, 1, 1_000_000, "maximum writes in a batch, or keys in a read", "operations"
    )
    max_request_bytes: int = size(MAX_REQUEST_BYTES, 1024, 256 * MIB, "maximum size of a write through etcd's API")
    max_txn_ops: int = number(MAX_OPERATIONS, 2, 100_000, "maximum operations in a transaction", "operations")

    # Replication
    max_append_bytes: int = size(MIB, 1, GIB, "maximum bytes of entries in a request to a follower")
    max_appends_in_flight: int = number(2, 1, 1000, "maximum pending requests to a low-latency follower", "requests")
    patience: float = seconds(0.01, 0, 60, "how long to wait for a majority before a write goes to all")
    peer_timeout: float = seconds(3.0, 0.01, 3600, "a silent connection to a member is replaced after this time")
    peer_backoff: float = seconds(1.0, 0.001, 60, "maximum delay before reconnecting to a member")
    repair: bool = switch(True, "whether the leader repairs a member that has lost its data")
    founding: str = choice(("auto", "majority", "init"), "when members with empty directories start a new cluster")

    # Changes of the membership through etcd's API
    max_learners: int = number(0, 0, 1000, "maximum learners that wait for MemberPromote", "learners")
    strict_reconfig_check: bool = switch(False, "on: refuse unsafe membership changes as etcd does")
    peer_scheme: str = per_member(choice(("none", "http", "https"), "the scheme of this member's peer URL"))
    peer_urls: str = endpoints("the peer URLs of members with another scheme")

    # Waiting clients
    max_waiting_calls: int = number(Derived(1000), 1, 1_000_000, "maximum concurrent client calls", "calls")
    max_waiting_bytes: int = size(Derived(64 * MIB), 64, TIB, "maximum size of all uncommitted writes")
    max_unsent_bytes: int = size(Derived(256 * MIB), MIB, TIB, "maximum size of all unread responses")
    call_timeout: float = seconds(5.0, 0.01, 3600, "timeout of a client call that has no deadline")
    max_client_streams: int = number(
        Derived(10_000), 1, 100_000, "maximum connected clients of the Python library", "streams"
    )
    max_watches: int = number(Derived(100_000), 1, 100_000_000, "maximum watches on a node", "watches")
    client_threads: int = number(8, 1, 1024, "threads that list keys and change the membership", "threads")

    # Limits for each client address
    max_connections_per_address: int = number(
        5000, 1, 1_000_000, "maximum connections from one client address", "connections"
    )
    max_share_per_address: float = number(0.9, 0.01, 1, "how much of MAX_WAITING_CALLS etc. one client address may use")

    # Client sessions
    session_timeout: float = seconds(
        3600.0, 1, 366 * 86400, "a client session may expire after this time without a write"
    )
    max_sessions: int = number(10_000, 1, 10_000_000, "maximum client sessions", "sessions")
    max_unanswered: int = number(1024, 1, 1_000_000, "maximum pending writes of a session", "results")

    # The size of the state
    max_state_bytes: int = size(Derived(2 * GIB), 0, TIB, "maximum size of all keys and values; 0: no limit")
    history_retention: float = seconds(600.0, 0, 3660 * 86400, "how long old revisions are kept; 0: up to the limits")
    min_history_bytes: int = size(Derived(32 * MIB), 0, TIB, "history that is kept regardless of its age")
    max_history_bytes: int = size(Derived(512 * MIB), 4096, TIB, "maximum size of the history")
    max_history_revisions: int = number(
        1_000_000_000, 1, 1_000_000_000_000, "maximum revisions in the history", "revisions"
    )
    compaction_revisions: int = number(
        0, 0, 1_000_000_000_000, "revisions kept by periodic compaction; 0: off", "revisions"
    )
    db_size_with_history: bool = switch(False, "whether the size that etcd's API reports includes the history")
    nospace_alarm: bool = switch(False, "on: a full store raises etcd's alarm NOSPACE")
    watch_progress_interval: float = seconds(5.0, 0.01, 86400, "interval of progress notifications for idle watches")

    # Users
    bcrypt_cost: int = number(10, 4, 20, "the bcrypt cost of password hashes")
    token_ttl: float = seconds(300.0, 1, 366 * 86400, "a token expires after this time without use")

    # Storage
    segment_bytes: int = size(12 * MIB, 4096, GIB, "size of a log file")
    snapshot_log_bytes: int = size(24 * MIB, 4096, TIB, "growth of the log after which a snapshot is saved")
    snapshot_log_entries: int = number(
        300_000, 1, 1_000_000_000_000, "log entries after which a snapshot is saved", "entries"
    )
    kept_log_bytes: int = size(8 * MIB, 1, TIB, "log that is kept before a snapshot for lagging members")

    # Checks
    state_check_interval: float = seconds(300.0, 1, 366 * 86400, "how often the members compare their states")
    file_check_interval: float = seconds(3600.0, 1, 366 * 86400, "how often a node reads and checks all its files")

    # TLS
    tls_cert: Path | None = file("server certificate for clients; empty: no TLS")
    tls_key: Path | None = per_member(file("private key of that certificate"))
    tls_ca: Path | None = file("CAs of the clients' certificates")
    client_certs: str = choice(
        ["auto", "optional", "required", "off"], "whether clients present certificates, if TLS_CA is set"
    )
    tls_crl: Path | None = file("revocation list for the clients' certificates")
    tls_client_names: str = text("a client's certificate must be for one of these hosts")
    monitoring_certs: bool = switch(False, "on: MONITORING_LISTEN checks clients' certificates too")
    cert_login: bool = switch(True, "whether clients can log in by certificate")
    plain: bool = switch(False, "on: connections without TLS are accepted too")
    peer_tls: bool = switch(True, "off: members connect without TLS, even if clients use it")
    peer_tls_cert: Path | None = file("certificate to present to other members")
    peer_tls_key: Path | None = per_member(file("private key of that certificate"))
    peer_tls_ca: Path | None = file("CA of the members' certificates")
    peer_tls_name: str = text("name that the certificate of each member must have")
    peer_tls_client_cert: Path | None = per_member(file("separate certificate for outgoing peer connections"))
    peer_tls_client_key: Path | None = per_member(file("private key of that certificate"))
    peer_tls_crl: Path | None = file("revocation list for the members' certificates")
    peer_tls_verify: str = choice(("full", "ca", "off"), "what is checked in a member's certificate")
    tls_min_version: str = choice(("1.2", "1.3"), "the oldest version of TLS that is accepted")
    tls_max_version: str = choice(("1.3", "1.2"), "the newest version of TLS that is used")
    tls_ciphers: str = text("allowed TLS 1.2 cipher suites")

    # Browsers
    web_page: bool = switch(True, "whether browsers can see the cluster at this node's address")
    json_gateway: bool = switch(True, "whether etcd's API is also served as JSON over HTTP")
    http_hosts: str = compared_by(Comparison.PRESENCE, text("allowed host names in HTTP requests; empty or *: all"))
    cors: str = text("origins whose web pages may use the JSON gateway; *: all")

    # The node's own log
    log_format: str = choice(("text", "json"), "format of the log on standard error")
    slow_request: float = seconds(0.5, 0, 86400, "log client requests that take this long; 0: off")

    def __post_init__(self) -> None:
        for name, field in FIELDS.items():
            check(name.upper(), field, getattr(self, name))
        if not re.fullmatch(r"3\.[0-9]+\.[0-9]+", self.etcd_version):
            raise ConfigError(f"ETCD_VERSION must be a version such as {ETCD_VERSION}, not {self.etcd_version!r}")
        self._check_contradictions()
        self._check_transport()  # first, since the other checks may advise settings that grpcio refuses
        self._check_ports()
        self._check_tls()

    def _check_ports(self) -> None:
        if not self.name.isprintable():
            raise ConfigError(f"NAME must be printable text, not {self.name!r}")
        for name in ("listen", "client_listen", "client_advertise", "monitoring_listen"):
            if getattr(self, name) and not split_list(getattr(self, name)):
                raise ConfigError(f"{name.upper()} has no address: give one, or leave it empty")
        for name in ("client_listen", "monitoring_listen"):
            secure = [each for each in parse_endpoints(getattr(self, name)) if each.has_tls]
            if secure and not self.tls_cert:
                raise ConfigError(f"{name.upper()}: {secure[0]} needs TLS_CERT")
        if not self.client_listen and any(word.endswith(":0") for word in split_list(self.listen)):
            raise ConfigError("LISTEN: a port lies between 1 and 65535; 0, for any, needs CLIENT_LISTEN")
        if not self.peer_tls and not self.client_listen:
            raise ConfigError("PEER_TLS = off needs a port for the members alone: set CLIENT_LISTEN")
        if not self.peer_tls and self.has_peer_tls_settings:
            raise ConfigError("PEER_TLS = off contradicts the other settings PEER_TLS_*: remove one or the other")

    @property
    def has_peer_tls_settings(self) -> bool:
        return any(getattr(self, name) != f.default for name, f in FIELDS.items() if name.startswith("peer_tls_"))

    @property
    def requires_certificates(self) -> bool:
        """Whether all TLS clients need a certificate, also while authentication is on. grpcio can't make them optional,
        so there `auto` means this too."""
        is_implied = self.client_certs == "auto" and self.transport == "grpcio"
        return bool(self.tls_ca) and (self.client_certs == "required" or is_implied)

    def _check_tls(self) -> None:
        if self.tls_min_version > self.tls_max_version:
            raise ConfigError("TLS_MIN_VERSION is above TLS_MAX_VERSION: change one of them")
        for name in ("tls_crl", "tls_client_names"):
            if getattr(self, name) and not (self.tls_cert and self.tls_ca and self.client_certs != "off"):
                raise ConfigError(f"{name.upper()} needs TLS_CERT and TLS_CA: without them, no certificate is checked")
        knows_clients = self.tls_cert and self.tls_ca and self.client_certs != "off" and self.cert_login
        if self.founding == "init" and not (knows_clients and self.peer_tls_ca and not self.plain):
            raise ConfigError(
                "FOUNDING = init knows the administrator and the members by their certificates: set TLS_CERT, TLS_CA "
                "and PEER_TLS_CA, leave CLIENT_CERTS and CERT_LOGIN on, and PLAIN off"
            )
        if self.peer_tls_client_key and not self.peer_tls_client_cert:
            raise ConfigError("PEER_TLS_CLIENT_KEY is set, but PEER_TLS_CLIENT_CERT is not: name that file too")
        if self.peer_tls_verify == "off":
            if not self.client_listen:
                raise ConfigError("PEER_TLS_VERIFY = off needs a port for the members alone: set CLIENT_LISTEN")
            for name in ("peer_tls_ca", "peer_tls_name", "peer_tls_crl"):
                if getattr(self, name):
                    raise ConfigError(f"PEER_TLS_VERIFY = off contradicts {name.upper()}: remove one or the other")

    def _check_transport(self) -> None:
        if self.transport != "grpcio":
            if self.http_listen:
                raise ConfigError("HTTP_LISTEN is for TRANSPORT = grpcio: this node serves HTTP at its own address")
            return
        if self.client_listen or self.monitoring_listen or len(split_list(self.listen)) > 1:
            raise ConfigError(
                "with TRANSPORT = grpcio, a node has one address for gRPC: for CLIENT_LISTEN, MONITORING_LISTEN or "
                "several addresses in LISTEN, use the transport builtin"
            )
        if self.has_peer_tls_settings:
            raise ConfigError(
                "with TRANSPORT = grpcio, members share the clients' port and files, so PEER_TLS_* can't be set: use "
                "TLS_CERT, TLS_KEY, TLS_CA and CLIENT_CERTS = required, or the transport builtin"
            )
        if self.founding == "init" or not self.peer_tls:
            raise ConfigError("FOUNDING = init and PEER_TLS = off need TRANSPORT = builtin")
        if self.tls_ciphers or self.tls_min_version != "1.2":
            raise ConfigError("with TRANSPORT = grpcio, TLS_MIN_VERSION and TLS_CIPHERS can't be set: use builtin")
        if self.tls_crl or self.tls_client_names or self.tls_max_version != "1.3":
            raise ConfigError("TLS_CRL, TLS_CLIENT_NAMES and TLS_MAX_VERSION need TRANSPORT = builtin")
        if self.tls_cert and self.plain:
            raise ConfigError("with TRANSPORT = grpcio, a port either has TLS or not: set PLAIN = off, or no TLS_CERT")
        if self.tls_cert and self.tls_ca and self.client_certs == "optional":
            raise ConfigError("with TRANSPORT = grpcio, CLIENT_CERTS can't be optional: set it to required or off")

    def _check_contradictions(self) -> None:
        if 2 * self.heartbeat_interval > self.election_timeout:
            raise ConfigError(
                f"HEARTBEAT_INTERVAL {self.heartbeat_interval:g} s is more than half of "
                f"ELECTION_TIMEOUT {self.election_timeout:g} s: one lost heartbeat would start an election"
            )
        # The largest operation is a compare-and-set: it carries two values.
        largest = _ONE_OPERATION_BYTES + self.max_key_bytes + 2 * self.max_value_bytes
        if largest > self.max_batch_bytes:
            raise ConfigError(
                f"MAX_BATCH_BYTES {self.max_batch_bytes} is too small for one compare-and-set with a key of "
                f"MAX_KEY_BYTES and two values of MAX_VALUE_BYTES: it must be at least {largest}"
            )
        # If MAX_REQUEST_BYTES is at most its default, a small MAX_BATCH_BYTES is no error: it lowers the limit on
        # requests.
        largest = self.max_request_bytes + ENCODING_BYTES
        if self.max_request_bytes > MAX_REQUEST_BYTES and largest > self.max_batch_bytes:
            raise ConfigError(
                f"MAX_BATCH_BYTES {self.max_batch_bytes} is too small for a request of MAX_REQUEST_BYTES: it must be "
                f"at least {largest}, on all members"
            )
        if self.max_batch_bytes > self.max_waiting_bytes:
            raise ConfigError(
                f"MAX_WAITING_BYTES {self.max_waiting_bytes} is less than MAX_BATCH_BYTES {self.max_batch_bytes}: "
                f"the largest batch would always be refused, so raise it to at least {self.max_batch_bytes}"
            )


FIELDS: Final[Mapping[str, dataclasses.Field[Any]]] = {f.name: f for f in dataclasses.fields(NodeConfig)}
"""Name of the setting in lower case -> its field."""
