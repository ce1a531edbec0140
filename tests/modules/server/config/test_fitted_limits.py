"""Which limits the leader chooses for the members' budgets."""

from dataclasses import replace

import pytest

from raftkv.server.config import NodeConfig
from raftkv.server.config.budget import Budget, Memory, disk_budget, memory_budget, snapshot_budget
from raftkv.server.config.fields import GIB, MIB
from raftkv.server.config.fitted_limits import StoreUsage, fit_limits
from raftkv.server.config.sources import parse_config

DEFAULTS = 2 * GIB, 512 * MIB
VOTERS = {1, 2, 3}


def machine(memory=0, free=100 * GIB, used=0, recently_free=0):
    disk = disk_budget(free + used, 0)
    recent = max(disk, disk_budget(recently_free + used, 0))
    return Budget(memory_budget(Memory(memory)), disk, recent, snapshot_budget(free, 0))


SMALL, LARGE = machine(256 * MIB), machine(8 * GIB)


def fit(*budgets, keys=0, history=0, in_force=DEFAULTS, settings=None):
    """A budget of `...` stands for a member that has not reported."""
    reported = {id: budget for id, budget in enumerate(budgets, 1) if budget is not ...}
    return fit_limits(parse_config(settings or {}), StoreUsage(keys, history, *in_force), reported, VOTERS)


def limits(*budgets, **situation):
    fitted = fit(*budgets, **situation)
    return fitted.state, fitted.history


LOWERED = limits(SMALL, SMALL, SMALL)


@pytest.mark.parametrize("keys", [0, 2 * GIB])
@pytest.mark.parametrize("budget", [LARGE, machine(7_500_000_000, 27 * 10**9), Budget()])
def test_large_and_unknown_machines_keep_the_defaults(budget, keys):
    fitted = fit(budget, budget, budget, keys=keys)
    assert (fitted.state, fitted.history) == DEFAULTS
    assert fitted.too_small == {}


def test_a_machine_of_2_gib_keeps_accepting_writes_beside_1_gb():
    budget = machine(int(1.9 * GIB))  # what such a machine reports
    assert fit(budget, budget, budget, keys=10**9).state > 1.1 * 10**9


def test_the_history_gives_way_to_the_keys():
    histories = [fit(SMALL, SMALL, SMALL, keys=keys * MIB).history for keys in (1, 55, 70)]
    assert histories == sorted({*histories}, reverse=True)
    assert 70 * MIB + 1.125 * histories[-1] <= SMALL.memory


def test_the_limits_follow_a_majority_of_the_voters():
    assert limits(SMALL, LARGE, LARGE) == DEFAULTS
    assert limits(SMALL, SMALL, LARGE) == LOWERED
    assert limits(SMALL, LARGE, LARGE, SMALL, SMALL) == DEFAULTS, "members 4 and 5 are learners"


def test_a_majority_has_to_have_both_the_memory_and_the_disk():
    fitted = fit(SMALL, machine(8 * GIB, GIB), LARGE)
    assert fitted.state < 300 * MIB
    assert fitted.state_shortage == {1: "memory", 2: "disk"}


@pytest.mark.parametrize("in_force", [DEFAULTS, LOWERED])
@pytest.mark.parametrize("budgets", [(SMALL, ..., ...), (LARGE, ..., ...), (LARGE, SMALL, ...), (..., ..., ...)])
def test_the_limits_stay_while_the_silent_members_would_decide(budgets, in_force):
    assert limits(*budgets, in_force=in_force) == in_force


def test_a_majority_decides_without_the_silent_member():
    assert limits(SMALL, SMALL, ...) == LOWERED
    assert limits(LARGE, LARGE, ..., in_force=LOWERED) == DEFAULTS


def test_a_limit_that_is_set_always_wins():
    assert limits(SMALL, SMALL, SMALL, settings={"MAX_STATE_BYTES": "2 GiB"}) == (2 * GIB, LOWERED[1])
    assert limits(SMALL, SMALL, SMALL, settings={"MAX_STATE_BYTES": 0}) == (0, LOWERED[1])
    assert limits(SMALL, SMALL, SMALL, settings={"MAX_HISTORY_BYTES": "512 MiB"}) == (LOWERED[0], 512 * MIB)
    assert limits(SMALL, SMALL, SMALL, settings={"MIN_HISTORY_BYTES": "100 MiB"}) == (LOWERED[0], 100 * MIB)
    assert limits(SMALL, SMALL, SMALL, settings={"MAX_HISTORY_REVISIONS": 1000}) == LOWERED


def test_a_setting_that_was_removed_gives_way_to_the_default():
    assert limits(LARGE, LARGE, LARGE, in_force=(0, 4096)) == DEFAULTS
    assert limits(LARGE, LARGE, LARGE, in_force=(8 * GIB, GIB)) == DEFAULTS


def test_the_defaults_keep_their_values_and_stay_derived_in_a_copy():
    config = replace(NodeConfig(), listen="127.0.0.1:1")
    assert (config.max_state_bytes, config.max_history_bytes) == DEFAULTS
    assert fit_limits(config, StoreUsage(0, 0, *DEFAULTS), dict.fromkeys(VOTERS, SMALL), VOTERS).state == LOWERED[0]


def test_small_changes_cause_no_entry():
    a_little_larger = machine(260 * MIB)
    assert limits(*[a_little_larger] * 3, in_force=LOWERED) == LOWERED


def test_the_limit_of_the_keys_stays_at_their_size_so_that_locks_keep_their_reserve():
    assert fit(SMALL, SMALL, SMALL, keys=200 * MIB).state == 200 * MIB
    assert fit(SMALL, SMALL, SMALL, keys=LOWERED[0] + 9 * MIB, in_force=LOWERED).state == LOWERED[0]


def test_no_limit_becomes_zero():
    tiny = machine(16 * MIB, free=1)
    assert min(limits(tiny, tiny, tiny)) >= MIB


def test_a_short_lack_of_disk_space_cuts_the_history_only_to_make_the_snapshot_fit():
    def history_with(free):
        budget = machine(8 * GIB, free * MIB, used=1500 * MIB, recently_free=100 * GIB)
        return fit(budget, budget, budget, keys=100 * MIB, history=400 * MIB).history

    assert history_with(free=800) == 512 * MIB
    assert 100 * MIB < history_with(free=300) < 200 * MIB
    assert history_with(free=50) == 512 * MIB, "the keys alone do not fit"


def test_the_history_is_not_lengthened_while_no_snapshot_fits():
    budget = machine(8 * GIB, free=50 * MIB)
    assert fit(budget, budget, budget, keys=100 * MIB, in_force=(100 * MIB, 5 * MIB)).history == 5 * MIB


@pytest.mark.parametrize("setting", ["MAX_HISTORY_BYTES", "MIN_HISTORY_BYTES"])
def test_the_keys_leave_space_for_a_history_that_a_setting_protects(setting):
    fitted = fit(SMALL, SMALL, SMALL, history=40 * MIB, settings={setting: "40 MiB"})
    assert fitted.state + 40 * MIB < SMALL.memory
    assert fit(LARGE, LARGE, LARGE, history=GIB, settings={setting: "100 GiB"}).state == 2 * GIB


def test_leases_follow_the_memory_alone():
    full_disk = machine(8 * GIB, free=50 * MIB)
    fitted = fit(full_disk, full_disk, full_disk)
    assert fitted.state < 10 * MIB
    assert fitted.state_of_memory == 2 * GIB
    assert fit(SMALL, SMALL, SMALL).state_of_memory <= LOWERED[0]


def test_a_shortage_is_named_only_if_a_higher_limit_would_not_fit():
    assert fit(LARGE, LARGE, SMALL).state_shortage == {}
    assert fit(SMALL, SMALL, SMALL, settings={"MAX_STATE_BYTES": "10 MiB"}).state_shortage == {}
    assert fit(SMALL, SMALL, LARGE, settings={"MAX_STATE_BYTES": "1 GiB"}).state_shortage == {1: "memory", 2: "memory"}


def test_a_minority_that_cannot_hold_the_data_is_named():
    assert fit(LARGE, LARGE, SMALL, keys=50 * MIB).too_small == {}
    assert fit(LARGE, LARGE, SMALL, keys=50 * MIB, history=100 * MIB).too_small == {3: "memory"}
    assert fit(LARGE, machine(8 * GIB, GIB), LARGE, keys=GIB).too_small == {2: "disk"}
