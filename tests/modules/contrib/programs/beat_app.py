"""An application of Celery with one periodic task, whose scheduler sends itself a signal at a chosen point."""

import os
import signal
import time
from datetime import UTC, datetime

from celery import signals
from celery.schedules import BaseSchedule, schedstate

from tests.modules.contrib.programs.celery_app import make_app


class At(BaseSchedule):
    """Like a crontab that matches once, but at any second."""

    def is_due(self, last_run_at):
        remaining = DUE - time.time()
        if last_run_at >= datetime.fromtimestamp(DUE, UTC):
            return schedstate(False, 3600)
        return schedstate(remaining <= 0, max(remaining, 0.01))


def interrupt(**_):
    os.kill(os.getpid(), getattr(signal, os.environ["SIGNAL"]))


DUE = float(os.environ["DUE"])
app = make_app(os.environ["RAFTKV_URL"], os.environ["PREFIX"])
app.conf.beat_schedule = {"report": {"task": "echo", "args": [1], "schedule": At()}}
if "POINT" in os.environ:
    getattr(signals, os.environ["POINT"]).connect(interrupt)
