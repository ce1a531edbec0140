"""Fixtures for the tests of `raftkv setup`."""

import os
from unittest.mock import Mock

import pytest

from raftkv.tools.deploy.members import safety
from raftkv.tools.deploy.members.survey import NoResponse


@pytest.fixture
def without_machines(tmp_path, monkeypatch):
    """An empty working directory, for a folder whose hosts are only names and must never be contacted."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "fsync", lambda _: None)
    monkeypatch.setattr(safety, "Surveyor", Mock(side_effect=NoResponse({})))
    monkeypatch.setattr(safety, "Client", Mock(side_effect=AssertionError("asks the members")))
