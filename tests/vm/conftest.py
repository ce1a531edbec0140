"""These tests run only if the command line names this folder or a part of it, since they need all cores."""

from pathlib import Path

from tests.support.tiers import is_named


def pytest_ignore_collect(config):
    return None if is_named(Path(__file__).parent, config) else True
