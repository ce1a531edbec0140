"""Warns of a cache's LOCATION on which Sentry's integration for Django fails."""

import sys
from typing import Any, Final
from urllib.parse import urlsplit

from django.conf import settings
from django.core import checks

SENTRY_PROBLEM: Final = (
    "Sentry can't parse the LOCATION of a cache, so with its cache spans each use of the cache fails"
)
SENTRY_HINT: Final = "write raftkv://host1:port?members=host2:port,host3:port, and percent-encode the password"


def breaks_sentry(location: object) -> bool:
    if "sentry_sdk" not in sys.modules or not isinstance(location, str) or "raftkv://" not in location.lower():
        return False
    try:
        _ = urlsplit(location).port
    except ValueError:
        return True
    return False


def check_locations(**_: object) -> list[Any]:
    return [
        checks.Warning(SENTRY_PROBLEM, hint=SENTRY_HINT, obj=f"CACHES[{alias!r}]", id="raftkv.W001")
        for alias, cache in settings.CACHES.items()
        if breaks_sentry(cache.get("LOCATION"))
    ]
