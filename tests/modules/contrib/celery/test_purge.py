"""The command `celery purge`."""

from contextlib import nullcontext, redirect_stderr

import click
import pytest
from celery.bin.purge import purge
from kombu import Queue

from tests.modules.contrib.celery.conftest import jobs
from tests.modules.tools.shell.commands.test_progress import Terminal


@pytest.mark.parametrize("is_command", [False, True])
def test_only_the_command_shows_its_progress(connection, client, prefix, monkeypatch, is_command):
    monkeypatch.setattr("raftkv.common.system.progress._FIRST_UPDATE_S", 0)
    jobs(client, prefix).put("{}")
    with redirect_stderr(Terminal()) as errors, click.Context(purge) if is_command else nullcontext():
        assert Queue("celery")(connection).purge() == 1
    assert ("1 messages purged from celery" in errors.getvalue()) == is_command
