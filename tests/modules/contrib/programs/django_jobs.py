"""The tasks of the Django project."""

import asyncio
import ctypes
import multiprocessing
import os
import signal
import sys

from django.tasks import task

from tests.modules.contrib.programs.gates import pass_gate


@task
def wait(gate):
    return pass_gate(gate)


@task(takes_context=True)
async def double(context, number):
    await asyncio.sleep(0)
    return {"attempt": context.attempt, "result": 2 * number}


@task
def fail(how):
    return {"exit": sys.exit, "not JSON": object, "raise": lambda: 1 / 0}[how]()


@task
def repeat(text, times):
    return text * times


@task
def use_signals_and_children():
    child = multiprocessing.get_context("fork").Process(target=signal.pause)
    child.start()
    child.terminate()
    child.join()
    if not (forked := os.fork()):
        sys.exit(3)
    status, caught = os.waitstatus_to_exitcode(os.waitpid(forked, 0)[1]), []
    signal.signal(signal.SIGTERM, lambda number, _: caught.append(number))
    signal.raise_signal(signal.SIGTERM)
    return [child.exitcode, status, *caught]


@task
def crash():
    os._exit(7)


@task
def crash_after(gate):
    pass_gate(gate)
    os._exit(7)


@task
def start_method():
    return multiprocessing.get_start_method()


@task
def keep_gil(fifo):
    """Until a byte arrives."""
    with open(fifo, "rb") as file:
        return ctypes.PyDLL(None).read(file.fileno(), ctypes.create_string_buffer(1), ctypes.c_size_t(1))


@task
def enqueue_another():
    return double.enqueue(1).id
