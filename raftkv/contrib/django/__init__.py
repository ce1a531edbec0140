"""Django's backends `Cache` and `TaskBackend`. As an installed app, this package adds the command `raftkv_worker`."""

from raftkv.contrib.django.cache import Cache
from raftkv.contrib.error_reports import hide_passwords_from_django

__all__ = ["Cache"]

hide_passwords_from_django()


def __getattr__(name: str) -> object:
    if name == "TaskBackend":  # imported on demand: the cache also works with a Django that has no tasks
        from raftkv.contrib.django.task_backend import TaskBackend

        return TaskBackend
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
