"""Pickles from 1.9.0 name this module."""

from raftkv.client.coordination.schedules.schedule_status import ScheduleRun, ScheduleStatus  # noqa: F401
