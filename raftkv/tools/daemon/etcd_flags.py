"""The table of the flags of etcd 3.4, 3.5 and 3.6, and what `raftkv-etcd` does with each.

`--help` is made from it. A flag is refused only if it can't be honoured, and ignoring it would put data at risk.
"""

import re
import textwrap
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from raftkv.common.system.units import parse_seconds


@dataclass(frozen=True, slots=True)
class FlagRow:
    """Flags that are treated alike."""

    flags: str
    """The flags, separated by spaces: `name=VALUE`, or only the name for a switch."""
    words: str
    setting: str = ""
    """The setting that gets the flag's value."""
    convert: Callable[[str], str] = str
    """Converts the flag's value to the setting's text, which is empty for the default. Raises ValueError."""
    allowed: str = "false"
    """For a refused flag: the one value that is accepted, because it asks for what a node does anyway."""
    is_security: bool = False


def duration(text: str) -> str:
    """Convert a time such as 1h30m to seconds; empty for 0. A configuration file has times in nanoseconds."""
    parts = re.findall(r"[0-9.]+[a-zµ]+", text)
    if not text.isdecimal() and "".join(parts) != text:
        raise ValueError(text)
    seconds = sum(map(parse_seconds, parts)) if parts else int(text) / 1e9
    return f"{seconds:.15g}" if seconds else ""


def _milliseconds(text: str) -> str:
    return f"{int(text)} ms"


def _at_least_one(text: str) -> str:
    return str(max(int(text), 1))


def _quota(text: str) -> str:
    return str(max(int(text), 0)) if int(text) else ""


def _positive(text: str) -> str:
    return text if int(text) > 0 else ""


def _log_format(text: str) -> str:
    return "text" if text == "console" else text


def _tls_version(text: str) -> str:
    return text.removeprefix("TLS")


def _each(kind: str) -> Callable[[str], str]:
    return lambda names: ",".join(kind + name.strip() for name in names.split(","))


def _security(flags: str, words: str, setting: str = "", convert: Callable[[str], str] = str) -> FlagRow:
    return FlagRow(flags, words, setting, convert, is_security=True)


HONOURED: Final = (
    FlagRow(
        "config-file=FILE", "a YAML file with these flags as keys. As in etcd, it replaces all flags and variables"
    ),
    FlagRow("name=NAME", "the member's name (default: `default`)", "NAME"),
    FlagRow(
        "data-dir=DIRECTORY", "the data directory. The member's files are in its folder `member` (default: `NAME.etcd`)"
    ),
    FlagRow("listen-client-urls=URLS", "where clients connect (default: `http://localhost:2379`)", "CLIENT_LISTEN"),
    FlagRow("listen-client-http-urls=URLS", "additional client URLs. Each URL serves both gRPC and HTTP"),
    FlagRow("advertise-client-urls=URLS", "the URLs that are advertised to clients", "CLIENT_ADVERTISE"),
    FlagRow("listen-peer-urls=URLS", "where members connect (default: `http://localhost:2380`)", "LISTEN"),
    FlagRow("listen-metrics-urls=URLS", "where only `/metrics` and the probes are served", "MONITORING_LISTEN"),
    FlagRow("initial-advertise-peer-urls=URL", "this member's URL for other members. A member has only one"),
    FlagRow(
        "initial-cluster=NAME=URL,...",
        "all members. Once the data directory exists, the membership stored there applies instead",
    ),
    FlagRow("initial-cluster-state=STATE", "`new`, or `existing` after `etcdctl member add`"),
    FlagRow(
        "initial-cluster-token=TEXT",
        "keeps new members from joining other clusters. It is not checked if the directory has data",
    ),
    FlagRow(
        "force-new-cluster",
        "creates a one-member cluster from this member. Ignored if the previous start also had this flag",
    ),
    FlagRow("max-learners=N", "the maximum number of learners (default: 1)", "MAX_LEARNERS", _at_least_one),
    FlagRow(
        "strict-reconfig-check",
        "refuses changes of the membership that endanger the quorum (default: true)",
        "STRICT_RECONFIG_CHECK",
    ),
    FlagRow("heartbeat-interval=MS", "how often the leader contacts a follower", "HEARTBEAT_INTERVAL", _milliseconds),
    FlagRow("election-timeout=MS", "how long a follower waits for a leader", "ELECTION_TIMEOUT", _milliseconds),
    FlagRow(
        "quota-backend-bytes=N",
        "the size limit for all keys and values. Exceeding it raises NOSPACE",
        "MAX_STATE_BYTES",
        _quota,
    ),
    FlagRow("max-request-bytes=N", "the maximum size of a write. `MAX_BATCH_BYTES` grows with it", "MAX_REQUEST_BYTES"),
    FlagRow("max-txn-ops=N", "the maximum number of operations in a transaction", "MAX_TXN_OPS"),
    FlagRow(
        "auto-compaction-mode=MODE auto-compaction-retention=N",
        "`periodic` sets `HISTORY_RETENTION`. `revision` compacts every five minutes (`COMPACTION_REVISIONS`). "
        "`MAX_HISTORY_BYTES` always limits the history",
    ),
    FlagRow(
        "watch-progress-notify-interval=TIME",
        "the interval between progress notifications for an idle watch",
        "WATCH_PROGRESS_INTERVAL",
        duration,
    ),
    FlagRow("corrupt-check-time=TIME", "how often the members compare their states", "STATE_CHECK_INTERVAL", duration),
    FlagRow(
        "initial-corrupt-check compact-hash-check-enabled",
        "the members always compare their states, including at startup",
    ),
    _security("cert-file=FILE", "the certificate for `https` URLs of clients and of metrics", "TLS_CERT"),
    _security("key-file=FILE", "the private key of that certificate", "TLS_KEY"),
    _security("trusted-ca-file=FILE", "clients need a certificate signed by one of these CAs", "TLS_CA"),
    _security(
        "client-cert-auth", "a client logs in as its certificate's common name. Needs `--trusted-ca-file`", "CERT_LOGIN"
    ),
    _security("client-crl-file=FILE", "the revoked certificates of clients", "TLS_CRL"),
    _security(
        "client-cert-allowed-hostname=NAMES", "a client's certificate must have one of these names", "TLS_CLIENT_NAMES"
    ),
    _security(
        "auto-tls peer-auto-tls self-signed-cert-validity=YEARS",
        "self-signed certificates in `fixtures/` of the data directory. They provide encryption, but no authentication",
    ),
    _security("peer-cert-file=FILE", "the certificate for `https` URLs of members", "PEER_TLS_CERT"),
    _security("peer-key-file=FILE", "the private key of that certificate", "PEER_TLS_KEY"),
    _security(
        "peer-client-cert-file=FILE",
        "a separate certificate for outgoing connections to members",
        "PEER_TLS_CLIENT_CERT",
    ),
    _security("peer-client-key-file=FILE", "the private key of that certificate", "PEER_TLS_CLIENT_KEY"),
    _security("peer-trusted-ca-file=FILE", "the members' CA. Without it, nobody is authenticated", "PEER_TLS_CA"),
    _security("peer-client-cert-auth", "members with a CA always check each other's certificates"),
    _security("peer-crl-file=FILE", "the revoked certificates of members", "PEER_TLS_CRL"),
    _security(
        "peer-skip-client-san-verification", "any certificate signed by the members' CA is accepted as a member's"
    ),
    _security(
        "peer-cert-allowed-cn=NAMES",
        "a member's certificate must have one of these common names",
        "PEER_TLS_NAME",
        _each("CN:"),
    ),
    _security(
        "peer-cert-allowed-hostname=NAMES",
        "a member's certificate must have one of these subject alternative names",
        "PEER_TLS_NAME",
        _each("SAN:"),
    ),
    _security("tls-min-version=VERSION", "`TLS1.2` or `TLS1.3`", "TLS_MIN_VERSION", _tls_version),
    _security("tls-max-version=VERSION", "`TLS1.2` or `TLS1.3`", "TLS_MAX_VERSION", _tls_version),
    _security(
        "cipher-suites=NAMES", "the allowed TLS 1.2 cipher suites, among those that a node supports", "TLS_CIPHERS"
    ),
    _security("cors=ORIGINS", "the web pages that may use the JSON gateway (default: none, not `*`)", "CORS"),
    _security("host-whitelist=HOSTS", "the host names that HTTP requests without TLS may have", "HTTP_HOSTS"),
    _security("enable-grpc-gateway", "whether the JSON gateway is served (default: true)", "JSON_GATEWAY"),
    _security(
        "auth-token=TYPE",
        "`simple`, or `jwt,...`. Only the JWT option `ttl` is used, because the cluster signs its tokens with a key "
        "of its own",
    ),
    _security("auth-token-ttl=SECONDS", "a token expires after this time without use", "TOKEN_TTL", _positive),
    _security("bcrypt-cost=N", "the bcrypt cost of password hashes", "BCRYPT_COST"),
    FlagRow("log-level=LEVEL debug", "the lowest level that is logged"),
    FlagRow("log-format=FORMAT", "`json` (the default), or `console`", "LOG_FORMAT", _log_format),
    FlagRow(
        "warning-apply-duration=TIME warning-unary-request-duration=TIME",
        "requests that take longer are logged. If both flags are set, the lower value applies",
        "SLOW_REQUEST",
        duration,
    ),
    FlagRow("log-outputs=TARGETS log-output=TARGETS", "`stderr` (the default), `stdout` or files"),
    FlagRow("enable-log-rotation log-rotation-config-json=JSON", "rotates the log files, with all of etcd's options"),
)

WITHOUT_EFFECT: Final = (
    FlagRow("unsafe-no-fsync", "a node always syncs its log"),
    FlagRow("wal-dir=DIRECTORY", "the log is in the data directory; for another disk, put `--data-dir` there"),
    FlagRow("enable-v2 enable-v2v3=PREFIX", "the v2 API is not served, as in etcd 3.6"),
    FlagRow(
        "client-cert-file=FILE client-key-file=FILE",
        "etcd uses these to connect to itself, which a raftkv node never does",
    ),
    FlagRow(
        "snapshot-count=N snapshot-catchup-entries=N snapshot-catch-up-entries=N max-snapshots=N max-wals=N "
        "backend-batch-interval=TIME backend-batch-limit=N backend-bbolt-freelist-type=TYPE memory-mlock "
        "bootstrap-defrag-threshold-megabytes=N stop-grpc-service-on-defrag txn-mode-write-with-shared-buffer "
        "compaction-batch-limit=N compaction-sleep-interval=TIME compact-hash-check-time=TIME",
        "these tune etcd's storage",
    ),
    FlagRow(
        "pre-vote initial-election-tick-advance enable-lease-checkpoint "
        "enable-lease-checkpoint-persist downgrade-check-time=TIME wait-cluster-ready-timeout=TIME feature-gates=GATES",
        "these tune etcd's algorithms",
    ),
    FlagRow(
        "max-concurrent-streams=N grpc-keepalive-min-time=TIME grpc-keepalive-interval=TIME "
        "grpc-keepalive-timeout=TIME raft-read-timeout=TIME raft-write-timeout=TIME socket-reuse-port "
        "socket-reuse-address set-member-localaddr",
        "these tune etcd's connections",
    ),
    FlagRow(
        "logger=NAME log-package-levels=LEVELS "
        "metrics=LEVEL enable-pprof enable-distributed-tracing distributed-tracing-address=ADDRESS "
        "distributed-tracing-service-name=NAME distributed-tracing-instance-id=ID distributed-tracing-sampling-rate=N",
        "these expose etcd's internals",
    ),
    FlagRow(
        "discovery-fallback=MODE discovery-proxy=URL discovery-srv-name=NAME discovery-dial-timeout=TIME "
        "discovery-request-timeout=TIME discovery-keepalive-time=TIME discovery-keepalive-timeout=TIME "
        "discovery-token=TEXT discovery-cert=FILE discovery-key=FILE discovery-cacert=FILE discovery-user=NAME "
        "discovery-password=TEXT discovery-insecure-transport discovery-insecure-skip-tls-verify proxy-failure-wait=MS "
        "proxy-refresh-interval=MS proxy-dial-timeout=MS proxy-write-timeout=MS proxy-read-timeout=MS "
        "v2-deprecation=PHASE",
        "these configure features that raftkv does not have",
    ),
)

REFUSED: Final = (
    FlagRow(
        "discovery=URL discovery-srv=DOMAIN discovery-endpoints=ADDRESSES",
        "there is no discovery, and without it each member would found a cluster of its own: list the members in "
        "`--initial-cluster`. A member that has data ignores these flags, as in etcd",
    ),
    FlagRow(
        "proxy=MODE",
        "a node cannot act as a proxy, and would store the clients' writes itself: let clients connect to the members",
        allowed="off",
    ),
)

SECTIONS: Final = {"Honoured": HONOURED, "Accepted without effect": WITHOUT_EFFECT, "Refused": REFUSED}
_FLAGS: Final = [(flag, row) for rows in SECTIONS.values() for row in rows for flag in row.flags.split()]
ROWS: Final = {flag.partition("=")[0]: row for flag, row in _FLAGS}
"""Name of a flag -> its row."""
NUMBERS: Final = frozenset(
    flag.partition("=")[0] for flag, _ in _FLAGS if re.search("=(N|MS|SECONDS|YEARS|TIME)$", flag)
)
SWITCHES: Final = frozenset(flag for flag, _ in _FLAGS if "=" not in flag)

_USAGE: Final = """\
usage: raftkv-etcd [flags] | --version | --help

Runs one node of raftkv with the flags of etcd 3.4, 3.5 or 3.6. A flag has one or two dashes, and may begin with
experimental-. Each flag can also be set by an environment variable, such as ETCD_DATA_DIR for --data-dir. The node's
other settings (raftkv-node --help) come from RAFTKV_* variables, and from the file that RAFTKV_CONFIG names."""


def plain_name(name: str) -> str:
    """Return a flag's name without `experimental-`. etcd 3.6 has dropped that prefix of 3.4 and 3.5."""
    return name.removeprefix("experimental-")


def flag_of(variable: str) -> str:
    """The name of the flag that a variable would stand for; empty if it does not begin with ETCD_."""
    return plain_name(variable[5:].lower().replace("_", "-")) if variable.startswith("ETCD_") else ""


def etcd_variables(variables: Iterable[str]) -> list[str]:
    """Return those of the variables that etcd would read."""
    return sorted(variable for variable in variables if flag_of(variable) in ROWS)


def describe(row: FlagRow) -> str:
    """What becomes of the row's flags, in Markdown."""
    if row.setting:
        return f"{row.words}. Sets `{row.setting}`"
    return row.words if row.allowed == "false" else f"unless it is `{row.allowed}`: {row.words}"


def help_text() -> str:
    """Return the text of --help. Each flag begins a line, as in etcd: launchers search it for `--unsafe-no-fsync`."""
    lines = [_USAGE]
    for title, rows in SECTIONS.items():
        lines.append(f"\n{title}:")
        for row in rows:
            lines += [f"  --{flag.replace('=', ' ', 1)}" for flag in row.flags.split()]
            lines += [f"      {line}" for line in textwrap.wrap(describe(row).replace("`", ""), 110)]
    return "\n".join(lines)
