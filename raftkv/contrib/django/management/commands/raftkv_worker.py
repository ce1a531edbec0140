"""The command `manage.py raftkv_worker`, which runs Django's tasks."""

from __future__ import annotations

import signal
from argparse import ArgumentParser
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from raftkv import Error
from raftkv.contrib.django.task_backend import TaskBackend, task_backends


class Command(BaseCommand):
    help = "Runs tasks until SIGTERM or Ctrl-C, and completes those that have begun. A second signal ends it at once."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("queues", nargs="*", metavar="queue", help="default: all QUEUES of the backend")
        parser.add_argument("--backend", default="default", help="its name in the setting TASKS")
        parser.add_argument("--threads", type=int, default=1, help="for each queue (default: 1)")

    def handle(self, *, queues: list[str], backend: str, threads: int, **_: Any) -> None:
        tasks = task_backends[backend] if backend in task_backends.settings else None
        if not isinstance(tasks, TaskBackend):
            raise CommandError(f'TASKS["{backend}"]["BACKEND"] must be "raftkv.contrib.django.TaskBackend"')
        queues = queues or sorted(tasks.queues) or ["default"]
        if tasks.queues and (unknown := set(queues) - tasks.queues):
            raise CommandError(f'TASKS["{backend}"]["QUEUES"] lacks {", ".join(sorted(unknown))}')
        if threads < 1:
            raise CommandError("--threads must be at least 1")
        stop = Event()

        def begin_to_stop(number: int, _: object) -> None:
            signal.signal(number, signal.SIG_DFL)
            stop.set()
            self.stdout.write("stops when the running tasks are done")

        self.stdout.write(f"runs the tasks of {', '.join(queues)}")
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, begin_to_stop)
        with ThreadPoolExecutor(len(queues) * threads) as pool:
            workers = [pool.submit(tasks.work, queue, stop) for queue in queues * threads]
            for worker in workers:
                worker.add_done_callback(lambda _: stop.set())
        try:
            for worker in workers:
                worker.result()
        except Error as error:
            raise CommandError(str(error)) from None
