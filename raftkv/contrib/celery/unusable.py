"""Sets aside the tasks that a worker does not know or cannot read. Celery would discard them.

Such a task belongs to another application, or to a newer version of this one, so another worker may be able to run it.
Celery's signals for these cases come only after it has discarded the message, so this wraps the consumer's methods.
"""

from collections.abc import Callable
from functools import cache, wraps
from typing import Any

from celery.exceptions import NotRegistered
from celery.worker.consumer import Consumer

from raftkv.contrib.celery.transport import Channel


@cache
def keep_unusable_tasks() -> None:
    """Call this before the worker begins to consume. Further calls do nothing."""
    for name in "on_unknown_task", "on_invalid_task", "on_decode_error":
        setattr(Consumer, name, _setting_aside(getattr(Consumer, name)))


def _setting_aside(discard: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(discard)
    def method(*arguments: Any) -> Any:
        *_, message, failure = arguments
        if isinstance(message.channel, Channel):
            # For an unknown task, Celery passes the KeyError of its name.
            reason = NotRegistered(*failure.args) if type(failure) is KeyError else failure
            message.channel.note_unusable(message.delivery_tag, reason)
        return discard(*arguments)

    return method
