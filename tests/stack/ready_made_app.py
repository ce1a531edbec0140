"""An application of Celery that knows raftkv only from its settings. Its worker sends itself a task, and prints the
guards that it has."""

import json
import os
import sys

from celery import Celery, signals

app = Celery(**json.loads(os.environ["SETTINGS"]))


def main_process():
    """The process that would be stopped if an unrelated cluster took the addresses."""
    _ = app.backend  # without a banner, Celery imports it no earlier
    return sys.modules["raftkv.contrib.common"]._stop_worker.args[0]


@app.task(bind=True)
def show_guards(self):
    is_guarded = main_process() == os.getppid() and (app.conf.result_backend or hasattr(self.request, "raftkv_next"))
    print(f"task is guarded: {bool(is_guarded)}", file=sys.__stdout__)


@signals.worker_ready.connect
def begin(**_):
    print(f"worker is guarded: {main_process() == os.getpid()}", file=sys.__stdout__)
    show_guards.delay()
