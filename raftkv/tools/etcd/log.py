"""Writes the log as etcd does: its outputs, its JSON, and the lines for which launchers wait.

Never write etcd's `"error":"cluster ID mismatch"`. Bitnami's script reacts to that line by deleting the member's data,
which may be the only copy.
"""

import json
import logging
import sys
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from raftkv.common.protocol.endpoints import parse_endpoints
from raftkv.common.system.threads import new_thread
from raftkv.server.node.node import NodeRuntime
from raftkv.tools.console.arguments import WrongUsage
from raftkv.tools.daemon.node_log import JsonLog, Output
from raftkv.tools.etcd.rotation import RotatingFile, parse_rotation
from raftkv.tools.etcd.sources import Flags

log = logging.getLogger("raftkv")

_LEVELS: Final = {"warning": "warn", "critical": "fatal"}


def open_outputs(flags: Flags) -> list[Output]:
    """Open the log's outputs that the flags name. Raises WrongUsage."""
    streams = {"stdout": sys.stdout, **dict.fromkeys(("stderr", "default", "systemd/journal"), sys.stderr)}
    name = "log-outputs" if flags.is_set("log-outputs") else "log-output"
    rotation = None
    if flags.is_set("enable-log-rotation"):
        rotation = parse_rotation(flags.get("log-rotation-config-json"), flags.spelling("log-rotation-config-json"))
    try:
        targets = flags.get(name, "stderr").split(",")
        return [streams.get(target) or RotatingFile(Path(target), rotation) for target in targets]
    except OSError as error:
        raise WrongUsage(f"{flags.spelling(name)}: {error.filename} cannot be written: {error.strerror}") from None


class EtcdLog(JsonLog):
    def __init__(self, outputs: Sequence[Output], has_own_keys: bool, node: int) -> None:
        """With `has_own_keys`, each line also has the keys of `raftkv-node`'s JSON log, as in release 9add7d6282dd."""
        super().__init__(node)
        self._has_own_keys = has_own_keys
        self._outputs = outputs

    def ready(self, text: str) -> None:
        # Write this line as JSON too: containers merge stdout and stderr, and log collectors expect JSON in each line.
        super().ready(self._line(logging.INFO, text))

    def _write(self, level: int, text: str, error: BaseException | None = None) -> None:
        self._say(self._line(level, text, error), sys.stderr, *self._outputs)

    def format(self, record: logging.LogRecord) -> str:
        own = self.fields(record)
        fields = {
            "level": _LEVELS.get(record.levelname.lower(), own["level"]),
            "ts": f"{datetime.fromtimestamp(record.created, UTC):%Y-%m-%dT%H:%M:%S.%fZ}",
            "caller": "/".join(Path(record.pathname).parts[-2:]) + f":{record.lineno}",
            "msg": own["message"],
            **getattr(record, "fields", {}),
        }
        if record.exc_info:
            fields["stacktrace"] = own["exception"]
        if self._has_own_keys:
            fields |= {key: value for key, value in own.items() if key not in fields}
        return json.dumps(fields, ensure_ascii=False, separators=(",", ":"))  # scripts search for "level":"warn"


def _has_its_place(node: NodeRuntime) -> bool:
    """Return whether the member has its final role: it votes, or was added with --learner and has caught up.

    A member that was added without --learner refuses clients until it has its vote.
    """
    status = node.status()
    return status.has_vote or (status.has_caught_up and node.host.member_id in status.configuration.held)


def announce(client_urls: str, node: NodeRuntime) -> None:
    """Log the lines for which launchers wait, in etcd's words. As in etcd, they mean that the cluster has a leader."""

    def wait() -> None:
        while not (status := node.status()).leader_id or status.is_removed:
            time.sleep(0.02)
        # Bitnami's script concludes from this line that the member has not been removed.
        if len(status.configuration.members) > 1:
            log.info("established TCP streaming connection with remote peer")
        while not (node.host.etcd_api_enabled and _has_its_place(node)):
            time.sleep(0.02)
        log.info("published local member to cluster through raft")
        log.info("ready to serve client requests")
        for endpoint in parse_endpoints(client_urls):
            how = "securely" if endpoint.has_tls else "insecurely; this is strongly discouraged!"
            log.info("serving client traffic %s", how, extra={"fields": {"address": endpoint.address}})

    new_thread("ready", wait).start()
