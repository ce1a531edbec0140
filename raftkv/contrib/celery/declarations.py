"""Decides which of the options that kombu declares take effect, and warns of the others."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from raftkv.contrib.common import warn_once

DEAD_LETTERS: Final = "x-dead-letter-exchange"
_SUPPORTED: Final = "x-expires", "x-message-ttl", "x-max-priority", DEAD_LETTERS


def effective_arguments(queue: str, declared: Mapping[str, Any], options: Mapping[str, Any]) -> dict[str, Any]:
    arguments = {name: value for name, value in declared.items() if value is not None}
    if DEAD_LETTERS in arguments:
        warn_once(
            f"the queue {queue!r} has a dead-letter exchange, to which raftkv sends nothing. So that no message is "
            "lost, its messages do not expire, and rejected ones are set aside"
        )
        # Do not store the messages' time to live, since they must not expire.
        arguments.pop("x-message-ttl", None)
        arguments.pop("x-dead-letter-routing-key", None)
    ignored = [name for name in arguments if name not in _SUPPORTED]
    # Two kinds of queue need no warning: Celery's own temporary queues expire instead, and those of kombu's `Broadcast`
    # store nothing.
    if not (arguments.get("x-expires") or queue.startswith("bcast.")):
        ignored += [name for name in ("auto_delete", "exclusive") if options.get(name)]
    warn_of_ignored(f"the queue {queue!r}", ignored)
    return {name: arguments[name] for name in _SUPPORTED if name in arguments}


def warn_of_ignored(owner: str, names: Iterable[str] | None) -> None:
    if names:
        warn_once(f"{owner} has options without an effect in raftkv: {', '.join(sorted(names))}")
