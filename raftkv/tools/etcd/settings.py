"""Translates etcd's flags into the settings of a node, and refuses those that it can't honour."""

import os
import re
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from raftkv.common.protocol.addresses import is_wildcard
from raftkv.common.protocol.checks import ENCODING_BYTES
from raftkv.common.protocol.endpoints import split_list, split_url
from raftkv.common.rpc.sockets.listening import bind_everywhere
from raftkv.server.config import ConfigError, NodeConfig, load_config
from raftkv.server.config.node_config import FIELDS
from raftkv.server.config.sources import PREFIX
from raftkv.server.peers.bootstrap.types import REMOVED, NotAMember
from raftkv.tools.console.arguments import WrongUsage
from raftkv.tools.daemon.etcd_flags import REFUSED, ROWS, WITHOUT_EFFECT, duration
from raftkv.tools.daemon.initial_cluster import DEFAULT_NAME, DEFAULT_PEER_URL, HOW_TO_RETURN, Peer, address_in
from raftkv.tools.etcd import security
from raftkv.tools.etcd.sources import Flags

_DEFAULT_CLIENT_URL: Final = "http://localhost:2379"
_DEFAULTS: Final = {"LOG_FORMAT": "json", "DB_SIZE_WITH_HISTORY": "on", "NOSPACE_ALARM": "on"}
_NOTABLE: Final = ("enable-v2", "enable-v2v3", "wal-dir")
"""Flags without effect that get a warning of their own."""
_PORT_0: Final = re.compile(r"(https?://[^,/\s]*):0(?=[,/\s]|$)")
_URLS_OF_A_PORT: Final = (
    ("listen-client-urls", "advertise-client-urls"),
    ("listen-client-http-urls",),
    ("listen-metrics-urls",),
    ("initial-advertise-peer-urls", "initial-cluster", "listen-peer-urls"),
)
_LIMITS: Final = (
    *("MAX_STATE_BYTES", "MAX_REQUEST_BYTES", "MAX_TXN_OPS", "HISTORY_RETENTION", "COMPACTION_REVISIONS"),
    *("WATCH_PROGRESS_INTERVAL", "STATE_CHECK_INTERVAL", "TOKEN_TTL", "SLOW_REQUEST"),
)
"""Settings whose excessive values are lowered, not refused: users give a huge value to mean "no limit" or "never"."""


def refuse_unsupported(flags: Flags, has_data: bool) -> None:
    """Raise WrongUsage if a flag asks for something that a node cannot do."""
    for name, value in flags.values.items():
        if (row := ROWS[name]) in REFUSED and value != row.allowed:
            if has_data and name.startswith("discovery"):
                flags.warnings.append(f"ignores {flags.spelling(name)}: the data directory knows the members")
                continue
            unless = "" if row.allowed == "false" else f" unless it is {row.allowed}"
            raise WrongUsage(f"{flags.spelling(name)} is refused{unless}: {row.words}")


def without_effect(flags: Flags) -> list[str]:
    """The lines for the log that name the flags without effect."""
    names = [f"--{name}" for name in sorted(flags.values) if ROWS[name] in WITHOUT_EFFECT and name not in _NOTABLE]
    lines = [f"these flags of etcd have no effect here: {', '.join(names)}"] if names else []
    return lines + [f"ignores {flags.spelling(name)}: {ROWS[name].words}" for name in _NOTABLE if flags.is_set(name)]


def choose_free_ports(flags: Flags) -> None:
    """Replace port 0 in URLs, so that the member can tell others where it listens."""
    with ExitStack() as reserved:
        for names in _URLS_OF_A_PORT:
            given = [name for name in names if _PORT_0.search(flags.get(name))]
            # If only --listen-peer-urls has port 0, leave it: that URL is not advertised, and the node then chooses its
            # port without a race.
            if given and given != ["listen-peer-urls"]:
                probe = reserved.enter_context(bind_everywhere(0))
                for name in given:
                    flags.values[name] = _PORT_0.sub(rf"\1:{probe.getsockname()[1]}", flags.get(name))


def node_config(flags: Flags, peers: Sequence[Peer], environment: Mapping[str, str]) -> NodeConfig:
    """Return the node's settings for these flags. Raises WrongUsage or ConfigError.

    The flags take precedence over RAFTKV_* variables. ./config.ini is not read, since a launcher of etcd does not
    expect the working directory to matter.
    """
    settings = {"NAME": DEFAULT_NAME, "MAX_LEARNERS": "1", "STRICT_RECONFIG_CHECK": "on"}
    for name, value in flags.values.items():
        if (row := ROWS[name]).setting:
            try:
                settings[row.setting] = row.convert(value)
            except ValueError:
                raise _invalid(flags, name) from None
    thresholds = [duration(value) for name, value in flags.values.items() if ROWS[name].setting == "SLOW_REQUEST"]
    settings["SLOW_REQUEST"] = min(filter(None, thresholds), key=float, default="")
    settings |= _for_history(flags) | security.for_tokens(flags) | _for_clients(flags) | _for_members(flags, peers)
    for key in settings.keys() & {"LISTEN", "CLIENT_LISTEN", "MONITORING_LISTEN"}:
        settings[key] = ",".join(map(_with_both_families, split_list(settings[key])))
    _lower_limits(flags, settings)
    defaults = _DEFAULTS | _limits_for_requests(settings.get("MAX_REQUEST_BYTES", ""))
    variables = {**_as_variables(defaults), **environment, **_as_variables(settings)}
    return load_config(_settings_file(environment), variables)


def reported_version(environment: Mapping[str, str]) -> str:
    """Return the setting ETCD_VERSION, for --version.

    Errors in other settings are ignored: launchers pass no other flags with --version, and some settings are valid only
    together with such flags.
    """
    with suppress(ConfigError):
        return load_config(_settings_file(environment), environment).etcd_version
    return environment.get(f"{PREFIX}ETCD_VERSION") or NodeConfig().etcd_version


def _as_variables(settings: Mapping[str, str]) -> dict[str, str]:
    return {PREFIX + key: text for key, text in settings.items() if text}


def _settings_file(environment: Mapping[str, str]) -> Path:
    return Path(environment.get(f"{PREFIX}CONFIG") or os.devnull)


def in_etcds_terms(flags: Flags, said: Exception | str) -> str:
    """Write a node's error or warning with the flags that its settings come from."""
    message = str(said)
    if isinstance(said, NotAMember):
        message = f"{said.problem}; {REMOVED}; {HOW_TO_RETURN}"
    elif isinstance(said, ConfigError):
        message = said.problem  # leave out the variables, which `node_config` has made up
    spellings = {row.setting: flags.spelling(name) for name, row in ROWS.items() if row.setting}
    spellings |= {ROWS[name].setting: flags.spelling(name) for name in flags.values if ROWS[name].setting}
    spellings |= dict.fromkeys(
        ("HISTORY_RETENTION", "COMPACTION_REVISIONS"), flags.spelling("auto-compaction-retention")
    )
    message = message.replace("--join", "--initial-cluster")
    return re.sub(rf"(?<![\w/=-])(?:{PREFIX})?({'|'.join(spellings)})\b", lambda found: spellings[found[1]], message)


def _invalid(flags: Flags, name: str) -> WrongUsage:
    return WrongUsage(f"{flags.spelling(name)}: {flags.get(name)!r} is not a valid value (--help tells more)")


def _with_both_families(url: str) -> str:
    """Return the URL with a wildcard host replaced by one that covers both IPv4 and IPv6.

    In Go, both 0.0.0.0 and [::] mean all addresses: those of IPv4, and those of IPv6 if the machine has it.
    """
    endpoint = split_url(url)
    return str(endpoint.at("")) if not endpoint.is_unix and is_wildcard(endpoint.address) else url


def client_urls(flags: Flags) -> list[str]:
    """Where the member listens for clients, as the user has written it."""
    return [*flags.items("listen-client-urls", _DEFAULT_CLIENT_URL), *flags.items("listen-client-http-urls")]


def _for_clients(flags: Flags) -> dict[str, str]:
    urls = client_urls(flags)
    for name in ("listen-client-urls", "listen-client-http-urls", "advertise-client-urls", "listen-metrics-urls"):
        if wrong := [url for url in flags.items(name) if not url.startswith(("http://", "unix:", *security.SECURE))]:
            raise WrongUsage(f"{flags.spelling(name)}: {wrong[0]!r} must begin with http://, https:// or unix://")
    return {
        "CLIENT_LISTEN": ",".join(urls),
        **security.for_clients(flags, [*urls, *flags.items("listen-metrics-urls")]),
    }


def _for_members(flags: Flags, peers: Sequence[Peer]) -> dict[str, str]:
    urls = flags.items("listen-peer-urls", DEFAULT_PEER_URL)
    listen = ",".join(address_in(url, flags.spelling("listen-peer-urls")) for url in urls)
    schemes = _schemes(flags, urls, peers)
    return {"LISTEN": listen, **schemes, **security.for_members(flags, urls, schemes["PEER_SCHEME"])}


def _schemes(flags: Flags, listening: Sequence[str], peers: Sequence[Peer]) -> dict[str, str]:
    """Return the settings PEER_SCHEME (http or https) and PEER_URLS, which lists the members with the other scheme.

    The member's scheme is that of its advertised URL. An additional http listen URL, often on loopback, must not let
    members connect to the https URL without TLS.
    """
    offered = {_scheme(url) for url in listening}
    advertised = flags.get("initial-advertise-peer-urls")
    own = [peer.url for peer in peers if peer.name == flags.get("name", DEFAULT_NAME)]
    if (url := advertised or "".join(own)) and _scheme(url) not in offered:
        raise WrongUsage(f"this member's peer URLs have both http and https: it does not listen at {url}")
    scheme = _scheme(url) or ("https" if "https" in offered else "http")
    if scheme == "https" and "http" in offered:
        flags.warnings.append(f"members need TLS at the http URL in {flags.spelling('listen-peer-urls')} too")
    # After a change to https, most operators leave --initial-cluster as it was. Such an outdated list must not allow
    # members without TLS.
    is_current = all(_scheme(url) == scheme for url in own)
    others = [peer.url for peer in peers if is_current and _scheme(peer.url) != scheme]
    return {"PEER_SCHEME": scheme, "PEER_URLS": ",".join(others)}


def _scheme(url: str) -> str:
    return url.partition(":")[0]


def _for_history(flags: Flags) -> dict[str, str]:
    mode = flags.get("auto-compaction-mode", "periodic")
    retention = flags.get("auto-compaction-retention")
    if mode not in ("periodic", "revision"):
        raise _invalid(flags, "auto-compaction-mode")
    if not retention:
        return {}
    try:
        if mode == "revision":
            return {"HISTORY_RETENTION": "0", "COMPACTION_REVISIONS": str(int(retention) or "")}
        return {"HISTORY_RETENTION": duration(f"{retention}h" if retention.isdecimal() else retention) or "0"}
    except ValueError:
        raise _invalid(flags, "auto-compaction-retention") from None


def _lower_limits(flags: Flags, settings: dict[str, str]) -> None:
    for key in _LIMITS:
        largest, unit = (FIELDS[key.lower()].metadata[each] for each in ("high", "unit"))
        with suppress(ValueError):  # an invalid number is reported when the settings are read
            if float(settings.get(key, "")) > largest:
                settings[key] = str(largest)
                flags.warnings.append(in_etcds_terms(flags, f"{key} is lowered to its largest value, {largest} {unit}"))


def _limits_for_requests(text: str) -> dict[str, str]:
    """The limits that have to grow with this value of MAX_REQUEST_BYTES."""
    defaults = NodeConfig()
    largest = int(text) + ENCODING_BYTES if text.isdecimal() else 0
    limits = {"MAX_BATCH_BYTES": defaults.max_batch_bytes, "MAX_WAITING_BYTES": defaults.max_waiting_bytes}
    return {key: str(largest) for key, default in limits.items() if largest > default}
