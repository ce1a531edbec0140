"""Pickles from 1.9.0 and earlier name this module."""

from raftkv.client.coordination.queues.failure_records import JobFailure as JobFailure
