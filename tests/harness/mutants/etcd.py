"""Mutants of etcd's API in the state machine: the history, transactions and leases."""

from tests.harness.mutants.mutant import Mutant, Patch

_HISTORY = "core/state/history.py"
_REQUESTS = "core/state/etcd/requests.py"
_TRANSACTIONS, _WRITES = "core/state/etcd/transactions.py", "core/state/etcd/writes.py"
_TEST_HISTORY = "tests/modules/core/state/test_history.py"
_TEST_TRANSACTIONS = "tests/modules/core/state/etcd/test_transactions.py"
_TEST_WATCHES = "tests/modules/server/services/watches/test_hub.py"


def _mutant(
    name: str, module: str, place: str, old: str, new: str, test: str = "", seeds: tuple[int, ...] = ()
) -> Mutant:
    return Mutant(name, (Patch(module, place, old, new),), (test,) if test else (), seeds)


_STATE = [
    _mutant(
        "the history is compacted one revision too far",
        *(_HISTORY, "History.compact", "self.position_of(revision)", "self.position_of(revision + 1)"),
        _TEST_WATCHES,
        (16,),
    ),
    _mutant(
        "a read of an old revision lacks the changes of that revision",
        *(_HISTORY, "History.changes_in_range", "revision + 1", "revision"),
        _TEST_HISTORY,
    ),
    _mutant(
        "a transaction compares only the first key of a range",
        *(_TRANSACTIONS, "_compare", "in_pieces(keys, pause)", "in_pieces(keys[:1], pause)"),
        _TEST_TRANSACTIONS,
        (32,),
    ),
    _mutant(
        "a transaction's comparisons see its own writes",
        *(
            _TRANSACTIONS,
            "_Transaction.choose",
            "steps.append(self.puts[-1])",
            "steps.append(self.puts[-1]); put_key(self.writable, steps[-1], self.revision, rpc.PutResponse())",
        ),
        _TEST_TRANSACTIONS,
        (200,),
    ),
    _mutant(
        "a transaction that writes nothing takes a revision",
        *(_TRANSACTIONS, "transact", "if transaction.has_written:", "if True:"),
        _TEST_TRANSACTIONS,
    ),
    _mutant(
        "a key's lease does not count towards the limit on the state",
        *(_WRITES, "_written_size", "store.lease_bytes(lease)", "0"),
        _TEST_TRANSACTIONS,
    ),
    _mutant(
        "the end of a lease does not delete all of its keys",
        *(_REQUESTS, "lease_revoke", "lease.keys, store.pause)", "lease.keys, store.pause)[1:]"),
        "tests/modules/core/state/etcd/test_requests.py",
        (16,),
    ),
    _mutant(
        "a restart from a snapshot without writes changes where the history begins",
        *(
            "core/state/snapshot_format.py",
            "_decode_header",
            'fields["revision"] or NOTHING_COMPACTED',
            'fields["revision"]',
        ),
        _TEST_HISTORY,
        (56,),
    ),
]

_WATCHES = [
    _mutant(
        "a watch ends because its changes are compacted in the round that applies them",
        *(_REQUESTS, "compact", "store.before_compaction()", "pass"),
        _TEST_WATCHES,
    ),
]

_OF_LEASES = [
    _mutant(
        "renewals from before the upgrade are forgotten",
        *("core/state/machine.py", "StateMachine._renew_leases", " if self.has_renewals else [*self.leases]", ""),
        "tests/modules/core/state/etcd/test_leases.py",
    ),
    _mutant(
        "a busy member acknowledges what is not durable",
        *("core/raft/core.py", "Raft.heartbeat_during_apply", "is_durable or is_urgent", "True"),
        "tests/modules/core/raft/test_busy_driver.py",
        (900,),
    ),
    _mutant(
        "keys that change while the index is sorted keep their old place",
        *("core/state/key_index.py", "KeyIndex.replace", "del self.changed[:changed]", "self.changed.clear()"),
        "tests/modules/core/state/test_key_index.py",
    ),
    _mutant(
        "the keys of a large range change while another thread reads them",
        *("core/state/key_index.py", "KeyIndex.frozen", "set(map(id, self._chunks))", "set()"),
        "tests/modules/core/state/test_key_index.py",
    ),
    _mutant(
        "a snapshot's leases change while it is being saved",
        *("core/state/etcd/leases.py", "Leases.frozen", "self._owner = object()", "pass"),
        "tests/modules/core/state/etcd/test_leases.py",
    ),
]


ETCD = [
    *_STATE,
    *_WATCHES,
    *_OF_LEASES,
]
