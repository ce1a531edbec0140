"""Compacts the history, so that a watch can no longer get the changes that it has missed."""

import grpc

from tests.support.etcd_calls import Calls


def compact(nodes):
    """Keep nothing but the current state."""
    with Calls(nodes.leader().address) as calls:
        revision = calls.KV.Range(key=b"k").header.revision
        try:
            calls.KV.Compact(revision=revision)
        except grpc.RpcError as error:
            if error.code() is not grpc.StatusCode.OUT_OF_RANGE:  # nothing has been written since the last compaction
                raise
        return revision
