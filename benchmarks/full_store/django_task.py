"""The task of adapters.py. It can be imported only after Django has been set up."""

from django.tasks import task


@task
def double(number: int) -> int:
    return 2 * number
