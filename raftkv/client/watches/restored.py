"""Connects a client's watches and mirrors to a cluster that was restored from a backup.

They get a session of their own for that. The client's other calls have to go on failing: the program has seen writes
that the restored cluster may lack, such as the idempotency keys that it has recorded.
"""

import logging
from typing import Final

from raftkv.client.discovery.cluster import Cluster
from raftkv.client.store import RemoteStore

_LOG: Final = logging.getLogger("raftkv.client.outage")


def store_for_restored(former: RemoteStore) -> RemoteStore:
    """Return a new store for the cluster that has replaced that of `former`. It is closed together with `former`."""
    _LOG.warning(
        "raftkv: the cluster was restored from a backup; watches and mirrors follow the restored one, "
        "but other calls fail until you restart this program"
    )
    cluster = Cluster((), former.timeout, former.cluster.access, before=former.cluster)
    cluster.search.forget_cluster()
    driver = type(former._driver)(cluster)
    former.cluster.worker.at_end.append(driver.close_when_idle)
    return RemoteStore(cluster, driver, former.client)
