"""The tasks of the Django project."""

import asyncio
import sys

import django

from tests.contrib.programs.gates import pass_gate

if django.VERSION >= (6,):
    from django.tasks import task
else:
    from django_tasks import task


@task
def wait(gate):
    return pass_gate(gate)


@task(takes_context=True)
async def double(context, number):
    await asyncio.sleep(0)
    return {"attempt": context.attempt, "result": 2 * number}


@task
def fail(how):
    return {"exit": sys.exit, "not JSON": object, "too large": lambda: "x" * 2**21, "raise": lambda: 1 / 0}[how]()
