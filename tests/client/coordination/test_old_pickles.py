"""A result that an earlier release has pickled, for example into Django's cache, can still be loaded."""

import pickle

import pytest

import raftkv

MODULES_OF_1_9 = {
    "QueueStats": "queues",
    "JobFailure": "failure_records",
    "ScheduleRun": "schedule_status",
    "ScheduleStatus": "schedule_status",
}


@pytest.mark.parametrize(("name", "module"), MODULES_OF_1_9.items())
def test_class_is_found_in_its_former_module(name, module):
    assert pickle.loads(f"craftkv.client.coordination.{module}\n{name}\n.".encode()) is getattr(raftkv, name)
