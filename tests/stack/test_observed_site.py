"""Sentry and OpenTelemetry in a process that uses Django's cache and Celery."""

import json
import sys

import pytest

from raftkv.contrib.django.checks import breaks_sentry
from tests.support.long_tests import long_test


def visit(start, **variables):
    site = start("-m", "tests.stack.observed_site", **variables)
    assert site.process.wait(120) == 0
    return json.loads(site.output().splitlines()[-1]), site.output()


@long_test
def test_page_works_and_both_get_its_spans(start):
    seen, log = visit(start)
    assert (seen["page"], seen["checks"]) == ("hello", [])
    assert "cache.get" in seen["sentry"]
    assert {"GET page", "apply_async/report"} <= set(seen["opentelemetry"])
    assert "Sentry can't parse" not in log


@long_test
def test_url_with_commas_gets_a_warning(start, url):
    seen, log = visit(start, RAFTKV_URL=url.replace("?members=", ","), NO_CACHE_SPANS="1")
    assert (seen["page"], seen["checks"]) == ("hello", ["raftkv.W001"])
    assert "?members=" in log


@pytest.mark.parametrize(
    ("location", "breaks"),
    [
        ("raftkv://a:1,b:2", True),
        ("raftkv://a:1;raftkv://b:2", True),
        ("raftkv://ann:se/cret@a:1", True),
        ("raftkv://[::1]:1?members=[::2]:2", False),
        (["raftkv://a:1,b:2"], False),
        ("a:1,b:2", False),
    ],
)
def test_only_a_location_that_a_loaded_sentry_refuses_is_reported(location, breaks, monkeypatch):
    monkeypatch.setitem(sys.modules, "sentry_sdk", object())
    assert breaks_sentry(location) is breaks
    monkeypatch.delitem(sys.modules, "sentry_sdk")
    assert not breaks_sentry(location)
