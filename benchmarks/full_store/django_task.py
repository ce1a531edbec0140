"""The task of adapters.py. It can be imported only after Django has been set up."""

try:
    from django.tasks import task
except ImportError:  # before Django 6
    from django_tasks import task


@task
def double(number: int) -> int:
    return 2 * number
