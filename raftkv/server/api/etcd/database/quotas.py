"""Keeps quotas in etcd's database, in a bucket that etcd ignores."""

import json
from collections.abc import Sequence
from typing import Final

from raftkv.common.protocol.json_fields import MALFORMED
from raftkv.core.state.quotas.quota import QuotaRecord, quotas_from_json, quotas_to_json
from raftkv.server.api.etcd.database.bolt_file import Buckets, Database

_BUCKET: Final = b"raftkv_quotas"


def quota_buckets(quotas: Sequence[QuotaRecord]) -> Buckets:
    return {_BUCKET: [(b"all", json.dumps(quotas_to_json(quotas)).encode())]} if quotas else {}


def read_quotas(database: Database) -> tuple[QuotaRecord, ...]:
    """Return the quotas. They are ignored if etcd has served the database, and so has noted its version in the bucket
    `cluster`: a forgotten quota must not evict what was written through etcd. Raises ValueError."""
    if _BUCKET not in database.buckets or any(database.items(b"cluster")):
        return ()
    try:
        return quotas_from_json(json.loads(dict(database.items(_BUCKET))[b"all"]))
    except MALFORMED:
        raise ValueError("its quotas are damaged") from None
