"""Hides the passwords of raftkv's URLs in Django's error pages and in the mails to ADMINS.

These reports list all settings, the environment and each frame's variables. Django hides a value only by its name, and
LOCATION or BROKER_URL do not look like secrets. The reporter is wrapped, since a filter of our own would need a
setting, and would replace the project's filter.
"""

import re
import sys
from functools import cache, wraps
from typing import Any, Final

_PASSWORD: Final = re.compile(r"(raftkv://[^:\s]*:).*@", re.IGNORECASE)
"""It reaches to the last @ of the line, since a password may contain any character."""


def hide_passwords_from_django() -> None:
    """Take effect from now on, if this process has imported Django."""
    if "django" in sys.modules:
        _wrap_reporter()


@cache
def _wrap_reporter() -> None:
    from django.views.debug import ExceptionReporter  # here, because Celery's adapter also works without Django

    get_data = ExceptionReporter.get_traceback_data

    @wraps(get_data)
    def get_traceback_data(reporter: ExceptionReporter) -> Any:
        data = get_data(reporter)
        return data | {name: _hidden(data[name]) for name in ("settings", "request_meta", "frames") if name in data}

    ExceptionReporter.get_traceback_data = get_traceback_data


def _hidden(value: Any) -> Any:
    """Return a copy of a text or a container without passwords. Django has turned the frames' variables into texts."""
    if isinstance(value, str):
        return _PASSWORD.sub(r"\1********@", value) if _PASSWORD.search(value) else value
    if type(value) is dict:
        return {key: _hidden(item) for key, item in value.items()}
    if type(value) in (list, tuple):
        return type(value)(map(_hidden, value))
    return value
