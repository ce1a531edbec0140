"""Draws everything that a seed decides before the run begins.

That is how many members there are, their settings and clocks, the quality of the network and the disks, the work of the
clients, and which kinds of faults may happen. Each kind is enabled in some runs only (swarm testing): with few kinds of
faults a run gets further into what these can cause than with all at once.
"""

import random
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final

from raftkv.core.raft.types import Config
from raftkv.core.replica.snapshots import SnapshotPolicy
from raftkv.core.state.term_settings import TermSettings, encode_settings


class Fault(StrEnum):
    """What may go wrong. The value is its name in the summary."""

    # These can hit every message of a run that has them
    DROP = "drop messages"
    DUPLICATE = "duplicate messages"
    REORDER = "reorder messages"
    SLOW = "slow links"
    # The fault injector chooses when these happen
    PARTITION = "partition"
    ONE_WAY = "one-way partition"
    CUT_LINKS = "cut some directions"
    CLOG = "clog a direction"
    REPLAY = "replay old messages"
    CRASH = "crash a process"
    POWER_LOSS = "power loss"
    CRASH_AT_BOUNDARY = "crash at a boundary"
    CRASH_ALL = "crash all"
    CRASH_TWICE = "crash, restart, power loss"
    NEW_LEADER = "trouble for a new leader"
    CONTESTED_LEADERSHIP = "contested leadership"
    TRANSFER = "transfer of leadership"
    PAUSE = "pause a process"
    STOPPED_CLOCK = "pause a machine and its clocks"
    CLOCK_JUMP = "jump of the wall clock"
    STOP_READER = "stop a thread in a read"
    STALL = "stall of a disk"
    IO_ERROR = "I/O error"
    DISK_FULL = "disk full"
    BIT_FLIP = "bit flip"
    CRASH_IN_SAVE = "crash while a snapshot is saved"
    LAGGING_FOLLOWER = "lagging followers"
    MEMBERSHIP = "change of the membership"
    READDED_MEMBERS = "wipe members and add them again"
    OLD_DISK = "old disk of a replaced member"
    STOP_HINT = "false hint that a leader has stopped"
    WRONG_MTU = "lose large packets"
    FIREWALL = "block connections to a member"
    # These hit a minority, and nobody undoes them
    WIPE = "lost directory"
    ROLLBACK = "directory put back to an older copy"
    CLONE = "running copy of a directory"
    FLIP_ANYWHERE = "flipped bit in any file"
    TRUNCATION = "truncated file"
    MISSING_FILE = "missing file"
    DELETION = "directory deleted under a process"


OF_MESSAGES = (Fault.DROP, Fault.DUPLICATE, Fault.REORDER, Fault.SLOW)
_OF_FILES = (Fault.FLIP_ANYWHERE, Fault.TRUNCATION, Fault.MISSING_FILE)
OF_DIRECTORIES = (Fault.WIPE, Fault.ROLLBACK, Fault.CLONE, *_OF_FILES, Fault.DELETION)
_ON_OCCASION = (Fault.STOP_READER, Fault.NEW_LEADER, Fault.STOP_HINT)
"""These happen on occasions of their own: a read without the lock, an election, and at any time."""
INJECTED = tuple(fault for fault in Fault if fault not in (*OF_MESSAGES, *OF_DIRECTORIES, *_ON_OCCASION))
OF_SNAPSHOTS = (Fault.CRASH_IN_SAVE, Fault.LAGGING_FOLLOWER)
"""Drawn together with the snapshots, by a generator of their own."""
_OF_LIVES = (Fault.MEMBERSHIP, Fault.READDED_MEMBERS, Fault.OLD_DISK)
_BY_SEED = (Fault.STOP_HINT, Fault.WRONG_MTU, Fault.FIREWALL, Fault.STOPPED_CLOCK)
_DRAWN = tuple(fault for fault in Fault if fault not in (*OF_SNAPSHOTS, *_OF_LIVES, *OF_DIRECTORIES, *_BY_SEED))


EXTRA_ROUNDS_BELOW: Final = 2_000_000
ETCD_CLIENTS_EVERY: Final = 8
"""Seeds that are a multiple of this have clients of etcd's API, too."""
STOP_HINTS_EVERY, STOP_HINTS_FROM = 3, 210
"""Seeds that are a multiple of the first, and at least the second, have hints that a leader has stopped. Earlier seeds
do not, because the mutants name them for what they find."""
LONG_WORK_EVERY, LONG_WORK_FROM = 5, 900
"""Likewise for inputs and entries that take so long that a member pauses for heartbeats."""
WRITE_PAUSES_EVERY, WRITE_PAUSES_FROM = 3, 903
"""Likewise for leaders that hold new writes after some syncs, as a node does after a stall."""
BAD_DIRECTORIES_FROM: Final = 210
"""Half of the seeds from this one on have faults of directories, if they have three founding members or more."""
LASTING_EVERY, LASTING_FROM = 10, 217
"""One of so many seeds, from this one on, has slow links or disks that stay slow when the faults end."""
SLOW_APPLY_EVERY, SLOW_APPLY_FROM = 8, 205
"""Likewise for members that apply slowly until the faults end."""
SICKNESS_EVERY, SICKNESS_FROM = 14, 219
"""Likewise for delays that grow and end after the faults (sickness.py), unless the seed has lasting ones."""
GROUPS_EVERY, GROUPS_FROM = 9, 222
"""Likewise for writes that arrive together, at a leader that may give them a GROUP entry."""
SLOW_SYNCS_EVERY, SLOW_SYNCS_FROM = 11, 213
"""Likewise for members that measure their syncs, and mostly find them so slow that a leader applies before it syncs."""
SLOW_INSTALL_EVERY, SLOW_INSTALL_FROM = 29, 420
"""Likewise for followers that take so long to sync their first snapshot that the leader begins another transfer."""
SMALL_MACHINES_EVERY, SMALL_MACHINES_FROM = 5, 1028
"""Likewise for members that are short of memory and disk space (small_machines.py)."""
WRONG_MTU_EVERY, WRONG_MTU_FROM = 13, 2_000_100
"""Likewise for links that lose large packets, and deliver heartbeats."""
FIREWALLS_EVERY, FIREWALLS_FROM = 13, 2_013_106
"""Likewise for members that nobody can connect to, while their own connections work."""
DELETIONS_FROM: Final = 2_026_000
"""From this seed on, the faults of directories include a deletion while the process runs."""
CONFIRMATIONS_FROM: Final = 2_100_000
"""From this seed on, a leader without a valid lease asks for confirmations, and half of the runs have stopped clocks.
In earlier seeds it uses only rounds of heartbeats, as a node does on grpcio."""
CHECKPOINTS_FROM: Final = 2_200_000
"""From this seed on, leaders also measure their leases on the wall clock, and some of the runs with stopped clocks have
checkpoints instead."""
VIOLATED_DRIFT: Final = 0.4
"""By what fraction a clock may run too fast or too slow if `Plan.drift_violated`."""
BATCHING_FROM: Final = 2_000_000
"""From this seed on, leaders with slow syncs gather writes, and the programs' worker loops prefetch jobs."""
PROGRAMS_EVERY: Final = 16
"""One of so many seeds (12, 28, ...) has programs that use the client library's locks, queues and times to live."""
USERS_EVERY, USERS_FROM = 2 * PROGRAMS_EVERY, 156
"""Every other one of those has users, from this one on."""


@dataclass(frozen=True, slots=True)
class ClientPlan:
    name: str
    pace: float
    """Seconds between operations, on average."""
    window: int
    """How many operations may be pending."""
    reads: float
    """The fraction of operations that read."""
    bound_to: int
    """The one member that it talks to, whether that leads or not; 0: it follows the leader."""
    has_session: bool
    """If not, it writes in the text form, each write once."""
    timeout: float
    """How long it tries to get an operation done, seconds."""


@dataclass(frozen=True, slots=True)
class Lasting:
    """Conditions that never end. The times are in seconds."""

    delay: float = 0.0
    """Of each message between members."""
    byte_time: float = 0.0
    """For each byte of entries, which wait for each other on their link."""
    sync_time: float = 0.0


@dataclass(frozen=True, slots=True)
class Plan:
    seed: int
    step: float
    """The shortest election timeout, seconds. All other times are multiples of it."""
    configs: dict[int, Config]
    """By member."""
    clock_rates: dict[int, float]
    drift_violated: bool
    """The clocks drift more than the settings assume: reads under a lease may be stale, and a client's lease passes at
    the rate of the leaders' clocks. Nothing else may go wrong."""
    faults: frozenset[Fault]
    fault_seconds: float
    """How long faults happen, seconds."""
    fault_pace: float
    """Seconds between faults, on average."""
    network_delay: float
    """The longest time that a message takes, seconds."""
    sync_time: float
    """The longest time that a sync takes, seconds."""
    gather: float
    """How long a member may take to notice an input, seconds. What arrives meanwhile is processed in the same round."""
    timer_lateness: float
    segment_bytes: int
    fill_bytes: int
    cache_bytes: int
    snapshots: SnapshotPolicy | None
    """None: no snapshots are saved."""
    save_pace: float
    """Seconds from one piece of a snapshot to the next, on average."""
    chunk_bytes: int
    """The size of a piece of a snapshot that is sent to a follower."""
    settings: TermSettings
    keys: tuple[bytes, ...]
    clients: tuple[ClientPlan, ...]

    extra_rounds: bool
    """A member that had work does another round without being asked to, which a real node does not. Seeds below
    EXTRA_ROUNDS_BELOW do so, because the runs that they stand for did."""
    founders: int
    """Members 1 to `founders` exist from the start; the others are spares that may be added."""
    has_etcd_clients: bool
    programs: tuple[str, ...]
    """The names of processes that use the client library."""
    has_users: bool = False
    has_long_work: bool = False
    pauses_writes: bool = False
    lasting: Lasting | None = None
    has_sickness: bool = False
    has_groups: bool = False
    has_slow_syncs: bool = False
    has_slow_install: bool = False
    has_small_machines: bool = False
    confirms_reads: bool = False
    has_checkpoints: bool = False
    """Whether a pause stops only the monotonic clock, as CRIU does. Leaders keep their leases."""
    insists_on_leases: bool = False
    """As with LEASES = on, a member keeps its lease although its machine may be paused."""
    is_upgraded: bool = False
    """The founding members begin with logs of the earlier release, which name no disks."""
    late_founder: int = 0
    """A founding member that is started later than the others; 0: none."""
    apply_times: dict[int, float] = field(default_factory=dict)
    """Member that applies slowly until the faults end -> the seconds that it needs for each byte."""

    @property
    def members(self) -> list[int]:
        """All that may ever belong to the cluster."""
        return sorted(self.configs)

    @property
    def founding_members(self) -> list[int]:
        return list(range(1, self.founders + 1))

    def has(self, fault: Fault) -> bool:
        return fault in self.faults

    def describe(self) -> str:
        """The plan in one line."""
        config = self.configs[1]
        timeouts = "/".join(f"{c.election_timeout:g}" for c in self.configs.values())
        leases = "/".join(f"{c.lease_duration:g}" for c in self.configs.values())
        rates = "/".join(f"{rate:.3f}" for rate in self.clock_rates.values())
        drift = f"{config.clock_drift:g}" + (" VIOLATED" if self.drift_violated else "")
        return (
            f"{self.founders} members{self._describe_spares()}{', upgraded' if self.is_upgraded else ''}, "
            f"election timeouts {timeouts} s, heartbeats every "
            f"{config.heartbeat_interval:g} s, leases {leases} s, assumed drift {drift}, clocks {rates}, "
            f"segments of {self.segment_bytes} bytes filled by {self.fill_bytes}, {self._describe_snapshots()}, "
            f"{len(self.clients)} clients, {len(self.keys)} keys; "
            f"faults: {', '.join(fault for fault in Fault if fault in self.faults) or 'none'}"
            f"{f'; {self.lasting}' if self.lasting else ''}"
            f"{f'; members {sorted(self.apply_times)} apply slowly' if self.apply_times else ''}"
        )

    def _describe_spares(self) -> str:
        spares = len(self.configs) - self.founders
        return f" and {spares} spares" if spares else ""

    def _describe_snapshots(self) -> str:
        policy = self.snapshots
        if policy is None:
            return "no snapshots"
        return f"snapshots every {policy.log_bytes} bytes or {policy.log_entries} entries, {policy.kept_log_bytes} kept"


def draw(seed: int, has_users: bool = True) -> Plan:
    """The plan of a seed. `has_users`: whether it may have users."""
    plan = _draw_with_founders(seed)
    plan = _with_readded_members(
        _with_spares(plan, random.Random(f"{seed}/membership")), random.Random(f"{seed}/lives")
    )
    plan = _with_old_disks(plan, random.Random(f"{seed}/return"))
    plan = _with_bad_directories(plan, random.Random(f"{seed}/directories"))
    plan = _with_lasting_conditions(plan, random.Random(f"{seed}/lasting"))
    if seed >= SICKNESS_FROM and (seed - SICKNESS_FROM) % SICKNESS_EVERY == 0 and not plan.lasting:
        plan = replace(_with_usual_settings(plan), has_sickness=True)
    if seed >= GROUPS_FROM and (seed - GROUPS_FROM) % GROUPS_EVERY == 0:
        clients = tuple(replace(each, has_session=True, window=max(each.window, 3)) for each in plan.clients)
        plan = replace(plan, has_groups=True, clients=clients, gather=0.03 * plan.step)
    if has_users and seed >= USERS_FROM and (seed - USERS_FROM) % USERS_EVERY == 0:
        # `clients` have no user, and can't write.
        plan = replace(plan, has_users=True, clients=tuple(replace(client, reads=1.0) for client in plan.clients))
    plan = _with_slow_apply(plan, random.Random(f"{seed}/apply"))
    plan = _with_slow_syncs(plan, random.Random(f"{seed}/syncs"))
    if seed >= SLOW_INSTALL_FROM and (seed - SLOW_INSTALL_FROM) % SLOW_INSTALL_EVERY == 0:
        plan = replace(plan, has_slow_install=True)
    if seed >= SMALL_MACHINES_FROM and (seed - SMALL_MACHINES_FROM) % SMALL_MACHINES_EVERY == 0:
        plan = replace(plan, has_small_machines=True)
    if seed >= WRONG_MTU_FROM and (seed - WRONG_MTU_FROM) % WRONG_MTU_EVERY == 0:
        plan = _with_stalls(plan, Fault.WRONG_MTU, random.Random(f"{seed}/mtu"))
    if seed >= FIREWALLS_FROM and (seed - FIREWALLS_FROM) % FIREWALLS_EVERY == 0:
        plan = _with_stalls(plan, Fault.FIREWALL, random.Random(f"{seed}/firewalls"))
    if seed >= CONFIRMATIONS_FROM:
        plan = _with_confirmations(plan, random.Random(f"{seed}/confirmations"))
    has_hints = seed >= STOP_HINTS_FROM and seed % STOP_HINTS_EVERY == 0
    return replace(plan, faults=plan.faults | {Fault.STOP_HINT}) if has_hints else plan


def _with_confirmations(plan: Plan, rng: random.Random) -> Plan:
    """Runs with stopped clocks have LEASES = off or auto, or on if their reads under a lease may be stale anyway."""
    plan = replace(plan, confirms_reads=True)
    if rng.random() < 0.5:
        return plan
    others = plan.faults if rng.random() < 0.5 else plan.faults & {*OF_MESSAGES, Fault.REPLAY, Fault.MEMBERSHIP}
    plan = replace(plan, faults=others | {Fault.STOPPED_CLOCK}, fault_seconds=max(plan.fault_seconds, 30 * plan.step))
    if plan.seed >= CHECKPOINTS_FROM and rng.random() < 0.5:
        # A wall clock that is set back by the length of the pause would hide it.
        return replace(plan, has_checkpoints=True, faults=plan.faults - {Fault.CLOCK_JUMP})
    if plan.drift_violated or rng.random() < 0.5:
        return replace(plan, insists_on_leases=plan.drift_violated)
    return replace(plan, configs={id: replace(config, lease_duration=0.0) for id, config in plan.configs.items()})


def _with_stalls(plan: Plan, fault: Fault, rng: random.Random) -> Plan:
    """A stall takes ten election timeouts, and not ten seconds. In half of the runs little else happens, since most
    other faults would depose the leader first."""
    others = plan.faults if rng.random() < 0.5 else plan.faults & {*OF_MESSAGES, *OF_SNAPSHOTS, Fault.MEMBERSHIP}
    return replace(
        plan,
        faults=others | {fault},
        fault_seconds=max(plan.fault_seconds, 60 * plan.step),
        configs={member: replace(config, stall_timeout=0.0) for member, config in plan.configs.items()},
    )


def _with_slow_syncs(plan: Plan, rng: random.Random) -> Plan:
    """In some runs the threshold lies among the disk's usual times, so that a leader changes between both orders."""
    if plan.seed < SLOW_SYNCS_FROM or (plan.seed - SLOW_SYNCS_FROM) % SLOW_SYNCS_EVERY:
        return plan
    sync_time = 0.02 * plan.step
    slow_sync = sync_time * rng.choice([0.0, 0.0, 0.2])
    return replace(
        plan,
        has_slow_syncs=True,
        faults=plan.faults | {Fault.CRASH_AT_BOUNDARY},
        sync_time=sync_time,
        configs={member: replace(config, slow_sync=slow_sync) for member, config in plan.configs.items()},
    )


def _with_slow_apply(plan: Plan, rng: random.Random) -> Plan:
    if plan.seed < SLOW_APPLY_FROM or (plan.seed - SLOW_APPLY_FROM) % SLOW_APPLY_EVERY:
        return plan
    if plan.lasting or plan.has_sickness:  # they need the usual settings
        return plan
    slow = rng.sample(plan.members, rng.randint(1, len(plan.members)))
    return replace(
        plan,
        apply_times={member: plan.step * rng.choice([0.0005, 0.002]) for member in slow},
        configs=plan.configs | {member: replace(plan.configs[member], max_apply_bytes=100) for member in slow},
        snapshots=plan.snapshots and replace(plan.snapshots, apply_cpu_s=plan.step * rng.choice([0.1, 1.0])),
    )


def _with_lasting_conditions(plan: Plan, rng: random.Random) -> Plan:
    """With the default timeout of 0.5 s, the worst of these are a round trip of 1 s, and syncs of 1 s."""
    if plan.seed < LASTING_FROM or (plan.seed - LASTING_FROM) % LASTING_EVERY:
        return plan
    delay, byte_time, sync_time = rng.choice([(1, 0, 0), (0, 0, 2), (0.02, 0.002, 0), (0.3, 0.0005, 0.5)])
    lasting = Lasting(delay * plan.step, byte_time * plan.step, sync_time * plan.step)
    return replace(_with_usual_settings(plan), lasting=lasting)


def _with_usual_settings(plan: Plan) -> Plan:
    """All times are relative to one timeout. As in a node, no entry needs a request, a file or a snapshot of its
    own."""
    alike = {"election_timeout": plan.step, "max_append_bytes": 1 << 20, "max_apply_bytes": 1 << 20}
    return replace(
        plan,
        segment_bytes=max(plan.segment_bytes, 4_000),
        snapshots=plan.snapshots and replace(plan.snapshots, log_bytes=5_000, log_entries=1_000),
        configs={member: replace(config, **alike) for member, config in plan.configs.items()},
        clients=tuple(replace(client, timeout=20 * plan.step) for client in plan.clients),
    )


def _with_bad_directories(plan: Plan, rng: random.Random) -> Plan:
    """In some runs data directories are lost, damaged, put back or copied. It has a random generator of its own."""
    if plan.seed < BAD_DIRECTORIES_FROM or plan.founders < 3 or rng.random() > 0.5:
        return plan
    kinds = [kind for kind in OF_DIRECTORIES if kind is not Fault.DELETION or plan.seed >= DELETIONS_FROM]
    if plan.has_etcd_clients or plan.programs:
        kinds.remove(Fault.ROLLBACK)  # their checks can't go on after a lost write
    others = plan.faults if rng.random() < 0.75 else plan.faults & {*OF_MESSAGES, Fault.MEMBERSHIP}
    return replace(
        plan,
        faults=others | set(rng.sample(kinds, rng.choice([1, 2, 3, len(kinds)]))),
        fault_seconds=max(plan.fault_seconds, 30 * plan.step),
        fill_bytes=plan.fill_bytes or 100,  # a node always pads its log; otherwise a truncation could not be noticed
        is_upgraded=rng.random() < 0.3,
        late_founder=rng.choice(plan.founding_members) if rng.random() < 0.3 else 0,
    )


def _with_old_disks(plan: Plan, rng: random.Random) -> Plan:
    """In a few runs a replaced member comes back with its old disk; mostly nothing else happens. It has a random
    generator of its own."""
    if plan.founders < 3 or plan.has(Fault.READDED_MEMBERS) or rng.random() > 0.08:
        return plan
    faults = plan.faults if rng.random() < 0.2 else frozenset[Fault]()
    return replace(plan, faults=faults | {Fault.OLD_DISK}, fault_seconds=max(plan.fault_seconds, 50 * plan.step))


def _with_readded_members(plan: Plan, rng: random.Random) -> Plan:
    """In a few runs members lose their disks repeatedly, and mostly little else happens, since that scenario has many
    steps. They get the log in small pieces."""
    if plan.founders < 3 or rng.random() > 0.1:
        return plan
    few = frozenset(rng.sample(sorted(plan.faults), min(len(plan.faults), rng.choice([0, 1]))))
    return replace(
        plan,
        faults=(plan.faults if rng.random() < 0.2 else few) | {Fault.READDED_MEMBERS},
        configs={member: replace(config, max_append_bytes=1) for member, config in plan.configs.items()},
        fault_seconds=max(plan.fault_seconds, 50 * plan.step),
    )


def _with_spares(plan: Plan, rng: random.Random) -> Plan:
    """In some runs the membership changes. A random generator of its own leaves the other runs as they are."""
    if rng.random() > 0.35:
        return plan
    members = range(plan.founders + 1, plan.founders + rng.choice([1, 2, 2, 3]) + 1)
    drift = plan.configs[1].clock_drift
    return replace(
        plan,
        faults=plan.faults | {Fault.MEMBERSHIP},
        configs=plan.configs | {member: plan.configs[rng.randrange(1, plan.founders + 1)] for member in members},
        clock_rates=plan.clock_rates | {member: rng.choice([1 - drift, 1.0, 1 + drift]) for member in members},
    )


def _draw_with_founders(seed: int) -> Plan:
    rng = random.Random(f"{seed}/plan")
    contests_leadership = rng.random() < 0.35
    members = rng.choice([3, 3, 3, 5, 5, 5] if contests_leadership else [1, 2, 3, 3, 3, 3, 3, 5, 5, 5, 7])
    faults, fault_pace = _draw_few(rng) if contests_leadership else _draw_faults(rng)
    snapshots, save_pace, more_faults = _draw_snapshots(random.Random(f"{seed}/snapshots"))
    settings = TermSettings(
        cluster_id=bytes(rng.randrange(256) for _ in range(16)),
        max_sessions=rng.choice([3, 8, 100, 100]),
        session_timeout_ms=rng.choice([400, 2_000, 60_000, 60_000]),
        max_unanswered=rng.choice([2, 4, 1000]),
        max_state_bytes=0 if contests_leadership else _draw_quota(seed),
    )
    programs = _draw_programs(seed)
    if programs:  # they need sessions that last, and space for their keys
        settings = replace(settings, max_sessions=100, max_state_bytes=0)
    drift = rng.choice([0.0, 0.01, 0.1, 0.1] if contests_leadership else [0.0, 0.01, 0.01, 0.1])
    drift_violated = rng.random() < 0.1
    has_etcd_clients = seed % ETCD_CLIENTS_EVERY == 0
    step = max(
        rng.choice([0.1, 0.2, 0.5, 1.0]), 0.5 if has_etcd_clients or programs else 0.0
    )  # their leases take seconds
    keys = tuple(b"k%d" % i for i in range(1, rng.choice([2, 3, 4]) + 1))
    return Plan(
        seed=seed,
        step=step,
        configs=_with_thrifty_timeout(_draw_configs(rng, members, step, drift, settings, contests_leadership), seed),
        clock_rates=_draw_rates(rng, members, VIOLATED_DRIFT if drift_violated else drift, contests_leadership),
        drift_violated=drift_violated,
        faults=faults | more_faults,
        fault_seconds=step
        * (50.0 if contests_leadership else min(80.0, max(15.0, fault_pace * rng.choice([10, 20, 40])))),
        fault_pace=step * fault_pace,
        network_delay=step * rng.choice([0.01, 0.05, 0.1]),
        sync_time=step * rng.choice([0.0, 0.002, 0.02]),
        gather=step * rng.choice([0.0, 0.0, 0.01, 0.03]),
        timer_lateness=step * rng.choice([0.0, 0.01, 0.1]),
        segment_bytes=min(
            rng.choice([200, 1_000, 4_000, 1 << 20]), 200 if Fault.LAGGING_FOLLOWER in more_faults else 1 << 30
        ),
        fill_bytes=random.Random(f"{seed}/fill").choice([0, 0, 100, 600, 5_000]),
        cache_bytes=rng.choice([0, 1_000, 1 << 20]),
        snapshots=snapshots and replace(snapshots, retry_after=step, longest_retry=4 * step),
        save_pace=step * save_pace,
        chunk_bytes=random.Random(f"{seed}/chunks").choice([40, 150, 600, 1 << 20]),
        settings=settings,
        keys=keys,
        clients=_draw_clients(rng, members, step),
        extra_rounds=seed < EXTRA_ROUNDS_BELOW,
        founders=members,
        has_etcd_clients=has_etcd_clients,
        programs=programs,
        has_long_work=seed >= LONG_WORK_FROM and seed % LONG_WORK_EVERY == 0,
        pauses_writes=seed >= WRITE_PAUSES_FROM and seed % WRITE_PAUSES_EVERY == 0,
    )


def _draw_programs(seed: int) -> tuple[str, ...]:
    if seed % PROGRAMS_EVERY != PROGRAMS_EVERY - 4:
        return ()
    return tuple(f"p{number}" for number in range(1, random.Random(f"{seed}/programs").choice([2, 3, 4]) + 1))


def _draw_quota(seed: int) -> int:
    """Mostly none; otherwise there is space for one to three keys with values that are not too long."""
    rng = random.Random(f"{seed}/quota")
    return rng.choice([1, 2, 3]) * rng.randrange(166, 172) if rng.random() < 0.2 else 0


def _draw_few(rng: random.Random) -> tuple[frozenset[Fault], float]:
    """The scenarios of contested leadership or of transfers, which take long, and few other faults."""
    plays = rng.choice(
        [
            [Fault.CONTESTED_LEADERSHIP],
            [Fault.CONTESTED_LEADERSHIP],
            [Fault.TRANSFER],
            [Fault.CONTESTED_LEADERSHIP, Fault.TRANSFER],
        ]
    )
    others = [fault for fault in _DRAWN if fault not in (Fault.CONTESTED_LEADERSHIP, Fault.TRANSFER)]
    return frozenset([*plays, *rng.sample(others, rng.choice([0, 1, 2]))]), 0.5


def _draw_faults(rng: random.Random) -> tuple[frozenset[Fault], float]:
    """The faults, and the number of steps between two: either a few kinds with time to take effect, or many at once."""
    if rng.random() < 0.5:
        return frozenset(rng.sample(list(_DRAWN), rng.choice([1, 2, 3, 4]))), rng.choice([1.0, 3.0, 5.0])
    density = rng.choice([0.2, 0.5])
    return frozenset(fault for fault in _DRAWN if rng.random() < density), rng.choice([0.2, 0.5, 1.0, 3.0])


def _draw_snapshots(rng: random.Random) -> tuple[SnapshotPolicy | None, float, frozenset[Fault]]:
    """The snapshot policy (None: no snapshots), how many steps the saving of a piece takes, and the faults that concern
    snapshots. The limits are low, since the logs are short."""
    leaves_behind = rng.random() < 0.25
    if not leaves_behind and rng.random() < 0.4:
        return None, 0.0, frozenset()
    policy = SnapshotPolicy(
        log_bytes=rng.choice([1, 300, 1_000, 5_000]),
        log_entries=rng.choice([1, 5, 20, 1_000_000]),
        kept_log_bytes=rng.choice([0, 0, 300, 2_000]),
    )
    faults = {Fault.CRASH_IN_SAVE} if rng.random() < 0.4 else set()
    pace = rng.choice([0.001, 0.05, 0.3])
    if leaves_behind:
        faults.add(Fault.LAGGING_FOLLOWER)
        policy = SnapshotPolicy(log_bytes=rng.choice([1, 300]), log_entries=rng.choice([1, 5]), kept_log_bytes=0)
        pace = rng.choice([0.001, 0.01, 0.05])
    return policy, pace, frozenset(faults)


def _draw_configs(
    rng: random.Random, members: int, step: float, drift: float, settings: TermSettings, contests_leadership: bool
) -> dict[int, Config]:
    """For runs about contested leadership, leases are mostly on, and either long or short."""
    lease = rng.choice([0.5, 0.8, 2.0, 3.0, 5.0] if contests_leadership else [0.0, 0.5, 0.8, 1.5, 2.0, 3.0])
    leases_differ = rng.random() < (0.6 if contests_leadership else 0.4)
    timeouts_differ = rng.random() < (0.1 if contests_leadership else 0.3)
    max_append_bytes = rng.choice([1, 1, 100, 1 << 20])
    max_in_flight = rng.choice([1, 2, 2, 8])
    max_apply_bytes = rng.choice([1, 200, 1 << 20])
    configs = {}
    for member in range(1, members + 1):
        own_lease = (
            rng.choice([0.3, 5.0] if contests_leadership else [0.0, 0.3, 0.8, 2.0, 5.0]) if leases_differ else lease
        )
        configs[member] = Config(
            election_timeout=step * (rng.choice([1, 1, 2, 3]) if timeouts_differ else 1),
            heartbeat_interval=step / rng.choice([3, 5]),
            lease_duration=step * own_lease,
            clock_drift=drift,
            max_append_bytes=max_append_bytes,
            max_appends_in_flight=max_in_flight,
            max_apply_bytes=max_apply_bytes,
            term_settings=encode_settings(settings),
        )
    return configs


def _with_thrifty_timeout(configs: dict[int, Config], seed: int) -> dict[int, Config]:
    """Leaders that hold entries back from some followers: from not at all to longer than a reply takes."""
    part = random.Random(f"{seed}/patience").choice([0.0, 0.1, 0.5, 2.0])
    return {
        member: replace(config, thrifty_timeout=part * config.election_timeout) for member, config in configs.items()
    }


def _draw_rates(rng: random.Random, members: int, drift: float, contests_leadership: bool) -> dict[int, float]:
    """For runs about contested leadership, often one clock is as slow as allowed and all others as fast, the worst case
    for a lease."""
    slow = rng.randrange(1, members + 1) if contests_leadership and rng.random() < 0.5 else 0
    if slow:
        return {m: 1 - drift if m == slow else 1 + drift for m in range(1, members + 1)}
    return {
        m: rng.choice([1 - drift, 1 + drift, 1.0, 1 - drift + 2 * drift * rng.random()]) for m in range(1, members + 1)
    }


def _draw_clients(rng: random.Random, members: int, step: float) -> tuple[ClientPlan, ...]:
    pace = step * rng.choice([0.05, 0.2, 0.5])
    return tuple(
        ClientPlan(
            name=f"c{number}",
            pace=pace,
            window=rng.choice([1, 1, 3, 6]),
            reads=rng.choice([0.2, 0.5, 1.0]) if number > 1 else 0.3,
            bound_to=rng.randrange(1, members + 1) if number > 1 and rng.random() < 0.3 else 0,
            has_session=number == 1 or rng.random() < 0.7,
            timeout=step * rng.choice([2, 6, 20]),
        )
        for number in range(1, rng.choice([2, 3, 4, 5]) + 1)
    )
