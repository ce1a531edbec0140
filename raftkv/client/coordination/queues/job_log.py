"""The logger for messages about jobs."""

import logging
from typing import Final

from raftkv.common.protocol.queue_keys import TakenJob

LOG: Final = logging.getLogger("raftkv.client.coordination.queues")
"""All messages about jobs use this logger, whose name programs may have configured."""


def log_fields(name: bytes, job: TakenJob) -> dict[str, object]:
    """Return the attributes of a log record about a job. They have a prefix, because `logging` refuses a name that the
    program's record factory has already set."""
    return {
        "raftkv_queue": name.decode(errors="backslashreplace"),
        "raftkv_job_id": job.id.decode(errors="backslashreplace"),
        "raftkv_attempt": job.attempts,
    }
