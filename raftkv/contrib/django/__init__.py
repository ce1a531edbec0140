"""Django's backends `Cache` and `TaskBackend`. As an installed app, this package adds the command `raftkv_worker`."""

__lazy_modules__ = ["raftkv.contrib.django.task_backend"]  # a project that only caches need not load django.tasks

import django
from django.core.exceptions import ImproperlyConfigured

from raftkv.contrib.django.cache import Cache
from raftkv.contrib.django.task_backend import TaskBackend
from raftkv.contrib.error_reports import hide_passwords_from_django

__all__ = ["Cache", "TaskBackend"]

if django.VERSION < (6, 1):  # with older versions, `aincr` would silently lose increments
    raise ImproperlyConfigured(f"raftkv needs Django 6.1 or newer, not {django.__version__}: pip install -U Django")
hide_passwords_from_django()
