"""The settings that `raftkv app add` prints: three independent snippets of Python."""

import os
from pathlib import Path
from typing import Final
from urllib.parse import quote

from raftkv.common.system.units import show_bytes

_FOR_PROFILE: Final = """\
# Its profile is a secret. Copy that folder to the application's machines, and adapt the path below.
# The variable RAFTKV_URL overrides that path."""
_FOR_OWN_CA: Final = """\
# It needs a certificate from your CA with the common name {name}, for clients (clientAuth), and without host names.
# Put it into a folder as tls.crt, with tls.key and ca.crt. Name that folder in RAFTKV_PROFILE, and the members in
# RAFTKV_ADDRESSES."""


def prefixes_of(name: str) -> tuple[str, str]:
    """Return an application's key prefixes for its data and its cache.

    No name has a dot or a slash, so the prefixes of two applications never overlap.
    """
    return f"{name}/", f"{name}.cache/"


def settings_for(name: str, profile: Path | None, size: int, cache_size: int) -> str:
    """Return an application's settings for Client, Celery and Django. `profile` is None if another CA issues it."""
    data, cache = prefixes_of(name)
    url = "raftkv://" if profile is None else f"raftkv://?profile={quote(os.fsencode(profile))}"
    advice = _FOR_OWN_CA.format(name=name) if profile is None else _FOR_PROFILE
    # pytest's fixtures redirect a location only if it is the variable's value.
    set_url = f'RAFTKV_URL = os.environ.setdefault("RAFTKV_URL", "{url}")'
    return f"""\
# {name} may use two prefixes: {data} refuses writes at {show_bytes(size)}, and {cache} evicts at \
{show_bytes(cache_size)}.
{advice}
# To keep tests away from this cluster, set raftkv_isolated = true in pytest's configuration.

# ---- Client ----
import os
from raftkv import Client

{set_url}
client = Client(RAFTKV_URL)  # begin the names of keys, locks and queues with "{data}"

# ---- Celery ----
import os
from importlib import import_module
from celery import Celery

import_module("raftkv.contrib.celery")  # registers raftkv://
{set_url}
app = Celery("{name}")
app.conf.update(
    broker_url=RAFTKV_URL,
    result_backend=RAFTKV_URL,
    broker_transport_options={{"key_prefix": "{data}celery/"}},
    result_backend_transport_options={{"key_prefix": "{data}celery/"}},
    task_acks_late=True,
    task_reject_on_worker_lost=True,
)

# ---- Django ----
# For the command raftkv_worker, also add "raftkv.contrib.django" to INSTALLED_APPS.
import os

{set_url}
_cache = {{"BACKEND": "raftkv.contrib.django.Cache", "LOCATION": RAFTKV_URL}}
CACHES = {{
    "default": {{**_cache, "OPTIONS": {{"key_prefix": "{cache}django/"}}}},
    "sessions": {{**_cache, "OPTIONS": {{"key_prefix": "{data}django/sessions/"}}}},  # never evicts
}}
SESSION_CACHE_ALIAS = "sessions"
SESSION_ENGINE = "raftkv.contrib.django.sessions"
TASKS = {{
    "default": {{
        "BACKEND": "raftkv.contrib.django.TaskBackend",
        "LOCATION": RAFTKV_URL,
        "OPTIONS": {{"key_prefix": "{data}django/tasks/"}},
    }}
}}"""
