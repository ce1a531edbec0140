"""Writes the node's messages to standard error: its log, and why it could not start or has stopped.

`TextLog` writes lines for people. `JsonLog` writes one JSON object on each line, also for a failed start and for a
traceback, because programs that collect logs expect nothing else. Only wrong arguments and settings are reported as
text, before there is a log. Each output has a `LogQueue`, so one that blocks holds up neither the node nor the others.
"""

import json
import logging
import os
import sys
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Final, Protocol

from raftkv.server.node.log_queue import LogQueue
from raftkv.tools.console.startup import lost_writes

log = logging.getLogger("raftkv")

_PRIORITIES: Final = {logging.DEBUG: 7, logging.INFO: 6, logging.WARNING: 4, logging.ERROR: 3, logging.CRITICAL: 2}


class Output(Protocol):
    def write(self, text: str, /) -> object: ...
    def flush(self) -> object: ...


def is_journal() -> bool:
    """Whether standard error leads to systemd's journal. The variable alone may be inherited from another service."""
    try:
        stream = os.fstat(sys.stderr.fileno())
    except OSError, ValueError:
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{stream.st_dev}:{stream.st_ino}"


def _with_priority(level: int, text: str) -> str:
    """Prefix each line with its syslog priority, as in sd-daemon(3). The journal makes an entry of each line."""
    return "\n".join(f"<{_PRIORITIES.get(level, 6)}>{line}" for line in text.split("\n"))


def print_error(text: str) -> None:
    """Print an error that is found before the log is set up."""
    print(_with_priority(logging.ERROR, text) if is_journal() else text, file=sys.stderr)


def _write_line(output: Output, line: str) -> None:
    """Write one line. Raises OSError if the line is lost, so that the queue can report that later."""
    before = lost_writes(output)
    output.write(f"{line}\n")  # in one piece, since another thread may write to the same file
    output.flush()
    if lost_writes(output) > before:
        raise OSError("the line was discarded")


class _Handler(logging.Handler):
    def __init__(self, put: Callable[[logging.LogRecord], None]) -> None:
        super().__init__()
        self._put = put

    def handle(self, record: logging.LogRecord) -> bool:
        """Queue the record. Unlike the base class, this takes no lock: the queues have their own."""
        try:
            self._put(record)
        except Exception as error:  # arguments that do not fit the message
            log.error("cannot format the line %r: %s", record.msg, type(error).__name__)
        return True


class TextLog(logging.Formatter):
    def __init__(self, node: int) -> None:
        super().__init__(f"%(asctime)s node {node} %(levelname)s %(message)s")
        self._node = node
        self._queues: dict[Output, LogQueue[str]] = {}
        self._is_journal = False

    def use_journal(self) -> None:
        """Format for systemd's journal: give each line a priority, and leave out the time, which the journal adds to
        text."""
        self._is_journal = True
        logging.Formatter.__init__(self, f"node {self._node} %(levelname)s %(message)s")

    def _marked(self, level: int, text: str) -> str:
        return _with_priority(level, text) if self._is_journal else text

    def _text_of(self, record: logging.LogRecord) -> str:
        return self._marked(record.levelno, self.format(record))

    def start(self, level: str, outputs: Sequence[Output]) -> None:
        """Write the records of `logging` to these files from now on."""
        handler = _Handler(lambda record: self._put(self._text_of(record), *outputs))
        logging.basicConfig(handlers=[handler], level=level.upper())
        logging.captureWarnings(True)

    def flush(self) -> bool:
        """Wait a little until all lines are written, and return whether they are."""
        return all([queue.flush() for queue in [*self._queues.values()]])  # noqa: C419 (each queue gets its time)

    def _put(self, line: str, *outputs: Output) -> None:
        for output in dict.fromkeys(outputs):
            self._queues.setdefault(output, LogQueue(partial(_write_line, output), self._text_of)).put(line)

    def _say(self, line: str, *outputs: Output) -> None:
        """Write a line, and wait briefly until it is out, since the process may end right afterwards."""
        self._put(line, *outputs)
        self.flush()

    def ready(self, text: str) -> None:
        """Say on standard output that the node serves."""
        self.flush()  # launchers read the startup warnings as soon as they see this line
        self._say(text, sys.stdout)

    def note(self, text: str) -> None:
        """Write a line about this node: the progress of its start, or why it has stopped."""
        self._say(f"node {self._node} {text}", sys.stderr)

    def refuse(self, program: str, text: str) -> None:
        """Say why the node can't start. `program` is the name of the command that the user has run."""
        self._say(self._marked(logging.ERROR, f"{program}: {text}"), sys.stderr)

    def fail(self, text: str, bug: BaseException | None) -> None:
        """Say why the node has stopped by itself. `bug` is the unexpected exception that has stopped it, if there was
        one."""
        if bug is not None:
            log.critical("an unexpected exception has stopped the node", exc_info=bug)
        self._say(self._marked(logging.CRITICAL, f"node {self._node} {text}"), sys.stderr)


class JsonLog(TextLog):
    """Formats a record as an object with time (RFC 3339), level, node and message. An exception adds a field."""

    def note(self, text: str) -> None:
        self._write(logging.INFO, text)

    def refuse(self, program: str, text: str) -> None:
        self._write(logging.ERROR, text)

    def fail(self, text: str, bug: BaseException | None) -> None:
        self._write(logging.CRITICAL, text, bug)

    def _write(self, level: int, text: str, error: BaseException | None = None) -> None:
        self._say(self._marked(level, self._line(level, text, error)), sys.stderr)

    def _line(self, level: int, text: str, error: BaseException | None = None) -> str:
        exception = None if error is None else (type(error), error, error.__traceback__)
        return self.format(logging.LogRecord("raftkv", level, __file__, 0, text, None, exception))

    def format(self, record: logging.LogRecord) -> str:
        return json.dumps(self.fields(record), ensure_ascii=False)

    def fields(self, record: logging.LogRecord) -> dict[str, object]:
        time = datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds")
        found = {
            "time": time.replace("+00:00", "Z"),
            "level": record.levelname.lower(),
            "node": self._node,
            "message": record.getMessage(),
        }
        if record.exc_info:
            found["exception"] = self.formatException(record.exc_info)
        return found
