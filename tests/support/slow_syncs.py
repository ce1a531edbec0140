"""Nodes whose syncs take as long as those of a network disk, so that a leader applies and responds before it syncs."""

from tests.support.standalone import NODE


def node_with_slow_syncs(seconds):
    """Python's arguments for a node that waits so long before each sync of a file."""
    delayed = f"lambda descriptor, sync=os.fdatasync: time.sleep({seconds}) or sync(descriptor)"
    return "-c", f"import os, time; os.fdatasync = {delayed}; {NODE[1]}"
