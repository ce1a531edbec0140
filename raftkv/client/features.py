"""The modules that `Client` and `AsyncClient` import only when a program first uses their feature.

`get`, `set` and `close` must need none of them, since signal handlers and finalizers call these.
"""

from typing import Final

FEATURES: Final = [
    "raftkv.client.backup_file",
    "raftkv.client.coordination.holds.elections",
    "raftkv.client.coordination.holds.leases",
    "raftkv.client.coordination.holds.locks",
    "raftkv.client.coordination.holds.once",
    "raftkv.client.coordination.holds.semaphores",
    "raftkv.client.coordination.holds.tickets",
    "raftkv.client.coordination.queues.acking",
    "raftkv.client.coordination.queues.consumers",
    "raftkv.client.coordination.queues.jobs",
    "raftkv.client.coordination.queues.queue",
    "raftkv.client.coordination.schedules.cron",
    "raftkv.client.coordination.schedules.schedule",
    "raftkv.client.coordination.schedules.schedule_status",
    "raftkv.client.copies",
    "raftkv.client.keys.codecs",
    "raftkv.client.keys.entries",
    "raftkv.client.keys.many_keys",
    "raftkv.client.keys.scan",
    "raftkv.client.keys.space",
    "raftkv.client.keys.transactions",
    "raftkv.client.keys.updates",
    "raftkv.client.keys.views",
    "raftkv.client.portal",
    "raftkv.client.users",
    "raftkv.client.watches.feed",
    "raftkv.client.watches.mirror",
    "raftkv.client.watches.watch",
    "raftkv.wire.etcd.rpc_pb2",
]
