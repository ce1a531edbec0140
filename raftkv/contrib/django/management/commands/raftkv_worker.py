"""The command `manage.py raftkv_worker`, which runs Django's tasks."""

import logging
from argparse import ArgumentParser
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.tasks import signals, task_backends

from raftkv.contrib.common import LOG
from raftkv.contrib.django.task_backend import TaskBackend
from raftkv.contrib.django.worker import Worker


class Command(BaseCommand):
    help = (
        "Runs tasks until SIGTERM or Ctrl-C, then finishes the running tasks. A second signal stops the worker "
        "immediately. If a child process dies, the worker also finishes its running tasks, and then exits with status "
        "1. If the parent process dies, its children exit immediately on Linux, and on other systems as soon as their "
        "tasks release the GIL. The worker logs the start and the end of each task, and the traceback of a failure. "
        "The lines go to standard error, unless LOGGING has a handler for the logger raftkv.contrib or an ancestor."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument(
            "queues", nargs="*", metavar="queue", help="the queues to serve (default: all QUEUES of the backend)"
        )
        parser.add_argument(
            "--backend", default="default", help="the backend's name in the TASKS setting (default: default)"
        )
        parser.add_argument(
            "--processes",
            type=int,
            default=1,
            help="number of processes for each queue (default: 1). Each runs its tasks in its main thread, so they can "
            "use signals and child processes",
        )
        parser.add_argument(
            "--threads",
            type=int,
            default=1,
            help="number of threads in each process (default: 1). Threads need less memory than processes, but their "
            "tasks cannot set signal handlers",
        )

    def handle(self, *, queues: list[str], backend: str, processes: int, threads: int, **options: Any) -> None:
        tasks = task_backends[backend] if backend in task_backends.settings else None
        if not isinstance(tasks, TaskBackend):
            raise CommandError(f'TASKS["{backend}"]["BACKEND"] must be "raftkv.contrib.django.TaskBackend"')
        queues = queues or sorted(tasks.queues) or ["default"]
        if tasks.queues and (unknown := set(queues) - tasks.queues):
            raise CommandError(f'TASKS["{backend}"]["QUEUES"] lacks {", ".join(sorted(unknown))}')
        if min(processes, threads) < 1:
            raise CommandError("--processes and --threads must be at least 1")
        _show_log(options["verbosity"])
        signals.logger.addHandler(logging.NullHandler())  # or Python would print each traceback a second time
        self._say(f"runs the tasks of {', '.join(queues)}")
        if failure := Worker(tasks, threads, self._say).run(queues * processes):
            raise CommandError(failure)

    def _say(self, line: str) -> None:
        self.stdout.write(line)
        self.stdout.flush()


def _show_log(verbosity: int) -> None:
    """Make the worker's log visible, since Django's default LOGGING prints nothing without DEBUG. Levels and handlers
    that the project has configured stay."""
    if not LOG.level and not logging.getLogger("raftkv").level:
        LOG.setLevel(logging.INFO if verbosity else logging.WARNING)
    if not LOG.hasHandlers():
        handler = logging.StreamHandler()
        handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
        LOG.addHandler(handler)
