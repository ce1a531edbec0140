"""Django's backends `Cache` and `TaskBackend`. As an installed app, this package adds the command `raftkv_worker`."""

import django
from django.core.exceptions import ImproperlyConfigured

from raftkv.contrib.django.cache import Cache
from raftkv.contrib.error_reports import hide_passwords_from_django

__all__ = ["Cache"]

if django.VERSION < (6, 1):  # with those, `aincr` would silently lose increments
    raise ImproperlyConfigured(f"raftkv needs Django 6.1 or newer, not {django.__version__}: pip install -U Django")
hide_passwords_from_django()


def __getattr__(name: str) -> object:
    if name == "TaskBackend":  # imported on demand: a project that only caches need not load django.tasks
        from raftkv.contrib.django.task_backend import TaskBackend

        return TaskBackend
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
