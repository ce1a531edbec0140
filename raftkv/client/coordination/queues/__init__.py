"""Work queues: jobs, the workers that take them, and what remains of failed ones."""

from raftkv.client.coordination.queues.queue import QueueStats as QueueStats  # pickles up to 1.9.0 look for it here
