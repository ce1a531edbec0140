"""What test_access.py shows with workers, for the cases that need no cluster."""

import runpy
import sys
from unittest.mock import MagicMock, Mock

import pytest
from celery import Celery

from raftkv import NotApplied
from raftkv.contrib.celery.broker import Broker
from tests.modules.contrib.celery.conftest import in_received_task
from tests.support.pages import write_programs
from tests.support.processes import ROOT


def test_task_that_sends_another_waits_until_the_profile_can_be_read(monkeypatch):
    unreadable, client = NotApplied("client.pem is empty", "INVALID_ARGUMENT"), object()
    monkeypatch.setattr("raftkv.contrib.common.TaskClient.get", Mock(side_effect=[*[unreadable] * 3, client]))
    monkeypatch.setattr("raftkv.contrib.common._is_worker", True)
    broker = Broker("raftkv://", {}, "celery/")
    with pytest.raises(NotApplied):
        broker.queue("celery")
    with Celery(set_as_current=False) as app:
        assert in_received_task(app, lambda: broker.client) is client


@pytest.mark.parametrize("code", ["UNAUTHENTICATED", "PERMISSION_DENIED"])
def test_manuals_probe_spares_a_refused_worker_and_says_why(code, tmp_path, monkeypatch, capsys):
    write_programs(ROOT / "docs/programming/celery.md", tmp_path)
    monkeypatch.setitem(sys.modules, "shop", shop := MagicMock())
    shop.app.connection().__enter__().ensure_connection.side_effect = NotApplied("refused", code)
    with pytest.raises(SystemExit) as ended:
        runpy.run_path(str(tmp_path / "probe.py"))
    assert (ended.value.code, capsys.readouterr().out) == (0, "refused\n")
