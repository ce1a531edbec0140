"""Lets a test look into another process: what it has allocated, and what only the garbage collector could free.

    python -m tests.harness.ageing.probe [ARGUMENT ...]       runs a node with a probe

The probe knows only names of the package, and so works with the compiled form too. It needs Linux.
"""

import gc
import json
import os
import socket
import sys
import threading
from collections import Counter, deque
from types import FunctionType, MethodType

NODE = ("-m", "tests.harness.ageing.probe")
"""Arguments for Python that run a node with a probe."""
NO_COLLECTOR = "PROBE_WITHOUT_COLLECTOR"
"""If this variable is set, `install` switches the collector off, so that no reference cycle goes unnoticed."""
_LOOK = b"l"
_COUNT = b"c"
_EMPTY = b"e"
_SHRINK = b"s"
_LARGE = 64
"""Smaller containers, such as an object's attributes or a request's headers, would magnify the noise in the number of
open connections."""
_SLOW_CACHES = {
    "RecentQueues": "_short_lived",
    "JobOutcomes": "_unnamed",
    "GrpcioPeers": "_admitted",
    "_Ring": "_samples",
    "Client": "_queues",
    "AsyncClient": "_queues",
}
"""A class -> its attribute that has a fixed limit, but may not reach it during a warm-up."""


def install():
    if NO_COLLECTOR in os.environ:
        gc.disable()
    listening = socket.socket(socket.AF_UNIX)
    listening.bind(_address_of(os.getpid()))
    listening.listen()
    threading.Thread(target=_serve, args=[listening], name="probe", daemon=True).start()


def inspect(pid):
    """Collect the garbage of a process. Returns its `cycles` (see `collect_cycles`), the number of its remaining
    `objects`, and the counts of those `types` that the collector tracks."""
    return _ask(pid, _LOOK)


def count_entries(pid):
    """Returns the name of each class of raftkv -> the number of its instances, plus the entries of their large dicts,
    lists, sets and deques. A few hundred leaked entries stand out here, but not among all the objects of a process."""
    return _ask(pid, _COUNT)


def empty_slow_caches(pid):
    _ask(pid, _EMPTY)


def shrink_entry_cache(pid):
    """Give a node a small cache for the end of its log. No setting does that, and the usual 16 MiB take minutes to
    fill and are then halved, which would hide any other growth."""
    assert _ask(pid, _SHRINK) == 1


def _ask(pid, request):
    with socket.socket(socket.AF_UNIX) as connected:
        connected.settimeout(120)
        connected.connect(_address_of(pid))
        connected.sendall(request)
        with connected.makefile() as file:
            return json.load(file)


def _address_of(pid):
    return f"\0raftkv-probe-{pid}"


def _serve(listening):
    actions = {_LOOK: _look, _COUNT: _count_entries, _EMPTY: _empty_slow_caches, _SHRINK: _shrink_entry_caches}
    while True:
        with listening.accept()[0] as connected:
            connected.sendall(json.dumps(actions[connected.recv(1)]()).encode())


def _all_objects():
    """In a node, this hides the present garbage from `collect_cycles`."""
    if not gc.get_freeze_count():
        return gc.get_objects()
    gc.unfreeze()  # a node hides the objects of its start from the collector
    objects = gc.get_objects()
    gc.freeze()
    return objects


def _count_entries():
    entries = Counter()
    for each in _all_objects():
        if type(each) is not FunctionType and _is_ours(each):
            containers = (part for part in gc.get_referents(each) if isinstance(part, dict | list | set | deque))
            entries[_name_of_type(each)] += 1 + sum(size for size in map(len, containers) if size >= _LARGE)
    return entries


def _empty_slow_caches():
    for each in _all_objects():
        if type(each).__name__ in _SLOW_CACHES and _is_ours(each):
            getattr(each, _SLOW_CACHES[type(each).__name__], {}).clear()  # a protobuf message is a `Client` too


def _shrink_entry_caches():
    caches = [each for each in _all_objects() if type(each).__name__ == "EntryCache"]
    for cache in caches:
        cache._capacity_bytes = 64 << 10
    return len(caches)


def _look():
    cycles = collect_cycles()
    objects = sys.getallocatedblocks()
    return {"cycles": cycles, "objects": objects, "types": Counter(map(_name_of_type, gc.get_objects()))}


def collect_cycles():
    """Collect all garbage. Returns how often each kind of cycle occurred that has kept objects of raftkv alive. A kind
    is named after the objects of its cycle."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    kinds = _kinds_of_cycles({id(each): each for each in gc.garbage})
    gc.garbage.clear()
    gc.collect()
    return kinds


def _kinds_of_cycles(garbage):
    edges = {key: [id(to) for to in gc.get_referents(each) if id(to) in garbage] for key, each in garbage.items()}
    reverse = {key: [] for key in garbage}
    for key, targets in edges.items():
        for target in targets:
            reverse[target].append(key)
    holders = {*_postorder([key for key, each in garbage.items() if _is_ours(each)], reverse, set())}
    # Kosaraju's algorithm finds the strongly connected components.
    kinds, seen = Counter(), set()
    for start in reversed(_postorder(garbage, edges, set())):
        component = _postorder([start], reverse, seen)
        if component and start in holders and (len(component) > 1 or start in edges[start]):
            kinds[", ".join(sorted({_name_of(garbage[key]) for key in component}))] += 1
    return kinds


def _postorder(starts, edges, seen):
    """The nodes that can be reached from `starts` and are not in `seen`, to which it adds them."""
    order, stack = [], [(None, iter(starts))]
    while stack:
        following = next((key for key in stack[-1][1] if key not in seen), None)
        if following is None:
            order.append(stack.pop()[0])
        else:
            seen.add(following)
            stack.append((following, iter(edges[following])))
    return order[:-1]


def _is_ours(thing):
    module = thing.__module__ if type(thing) is FunctionType else type(thing).__module__
    return str(module).startswith("raftkv.")


def _name_of_type(thing):
    return f"{type(thing).__module__}.{type(thing).__qualname__}".removeprefix("builtins.")


def _name_of(thing):
    if type(thing) in (FunctionType, MethodType):
        return f"{getattr(thing, '__qualname__', 'method')}()"
    code = getattr(thing, "f_code", None) if type(thing).__name__ == "frame" else None
    return f"frame of {code.co_name}" if code else type(thing).__qualname__


if __name__ == "__main__":
    from raftkv.tools.daemon.main import main

    install()
    sys.exit(main())
