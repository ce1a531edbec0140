"""What a worker reports about a task that waits for its rate limit."""

from unittest.mock import Mock

from kombu.utils.limits import TokenBucket

from raftkv.client.internal import Activity, HoldReport
from raftkv.contrib.celery import activity


def test_task_is_reserved_only_while_the_worker_keeps_serving_its_rate_limit(monkeypatch):
    clock = Mock(return_value=1e9)
    monkeypatch.setattr(activity, "time", Mock(monotonic=clock))
    monkeypatch.setattr("kombu.utils.limits.monotonic", clock)
    bucket, request = TokenBucket(1 / 128), Mock()
    task = activity.TaskActivity(bucket)
    for _ in range(3):
        assert bucket.can_consume()
        clock.return_value += 127
        assert task.report(request) == Activity(HoldReport.RESERVED)
        clock.return_value += 1
    clock.return_value += 90
    assert task.report(request) == Activity(HoldReport.PREFETCHED, 90)
