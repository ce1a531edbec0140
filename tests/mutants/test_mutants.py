"""The catalogue is in order, and a few mutants are noticed. `scripts/mutants.py` tries all of them."""

import subprocess
from collections import Counter
from contextlib import nullcontext
from dataclasses import replace

import pytest

from tests.harness.mutants import runner
from tests.harness.mutants.catalogue import MUTANTS, find
from tests.harness.mutants.cli import main, summarize
from tests.harness.mutants.mutant import ROOT, Mutant, Patch
from tests.harness.mutants.records import Records
from tests.harness.mutants.runner import Verdict, confirm, judge, layer_of, workers
from tests.support.long_tests import LONG, quick_test, slow_test

KILLED_BY = {"an entry of an earlier term commits by counting": ["paper"]}
if LONG:
    KILLED_BY |= {
        "the vote is cleared on every return to follower": ["simulation", "unit"],
        "a batch is not synced": ["simulation", "storage"],
        "a follower acknowledges entries before they are durable": ["simulation", "unit"],
        "damage in the middle is taken for a torn tail": ["simulation", "storage"],
        "a follower commits up to its own last index": ["simulation", "unit"],
        "the lease stays valid after the leader has stepped down": ["simulation", "unit"],
        "a write is refused because a later one was applied first": ["unit"],
        "a client counts a write as completed that is still in flight": ["client"],
    }

SMALL = '''\
"""A module."""

class Counter:
    @property
    def value(self):
        if self.n > 0:
            return self.n
        return 0

def other(n):
    return n > 0
'''
HARMLESS = Mutant(
    "harmless",
    (Patch("client/runtime/clock.py", "now", "return", "pass\nreturn"),),
    ("tests/modules/core/raft/tracker/test_lease.py",),
)


@pytest.fixture(scope="module")
def pool():
    with workers(1) as pool:
        yield pool


@pytest.fixture
def worker(pool):
    return lambda *call: pool.submit(*call).result()


# ---- the catalogue ---------------------------------------------------------------------------------------------------


def test_each_patch_fits_the_code() -> None:
    misfits = {}
    for mutant in MUTANTS:
        try:
            if any(source == (ROOT / "raftkv" / module).read_text() for module, source in mutant.sources().items()):
                misfits[mutant.name] = "changes nothing"
        except (LookupError, SyntaxError, OSError) as error:
            misfits[mutant.name] = str(error)
    assert misfits == {}


@quick_test
def test_each_mutant_names_tests_that_exist() -> None:
    assert [mutant.name for mutant in MUTANTS if not mutant.expected] == []
    tests = {test.partition("::")[0]: mutant.name for mutant in MUTANTS for test in mutant.tests}
    assert {test: name for test, name in tests.items() if not (ROOT / test).exists()} == {}


@quick_test
def test_no_two_mutants_have_the_same_name_or_the_same_bug() -> None:
    for counts in Counter(mutant.name for mutant in MUTANTS), Counter(mutant.patches for mutant in MUTANTS):
        assert [twice for twice, count in counts.items() if count > 1] == []


# ---- patches ---------------------------------------------------------------------------------------------------------


def test_a_patch_changes_one_place_and_no_other() -> None:
    patched = Patch("", "Counter.value", "self.n > 0", "self.n >= 0").apply(SMALL)
    assert patched == SMALL.replace("self.n > 0", "self.n >= 0")
    assert Patch("", "other", "n > 0", "True").apply(SMALL).endswith("return True\n")


def test_lines_are_indented_like_the_first() -> None:
    patched = Patch("", "Counter", "if self.n > 0:\n    return self.n", "x = self.n\nif x:\n    return x").apply(SMALL)
    assert "        x = self.n\n        if x:\n            return x\n        return 0\n" in patched


@pytest.mark.parametrize(
    ("place", "old"),
    [("Counter.value", "self.m"), ("Counter.value", "self.n"), ("Counter.gone", "self.n > 0"), ("", "n > 0")],
)
def test_a_text_that_is_missing_or_ambiguous_is_refused(place: str, old: str) -> None:
    with pytest.raises(LookupError):
        Patch("", place, old, "1").apply(SMALL)


@pytest.mark.parametrize("place", ["Counter.value", ""])
def test_a_patch_that_is_no_code_is_refused(place: str) -> None:
    with pytest.raises(SyntaxError):
        Patch("", place, "return self.n", "return (").apply(SMALL)


# ---- the verdict -----------------------------------------------------------------------------------------------------


@slow_test
@pytest.mark.parametrize("name", KILLED_BY)
def test_a_mutant_is_killed_by_each_kind_of_test_that_should_notice(name: str, worker) -> None:
    (mutant,) = find([name])
    verdict = worker(judge, mutant)
    assert sorted(map(layer_of, verdict.killers)) == KILLED_BY[name], verdict.outcome


@slow_test
def test_a_mutant_that_no_test_notices_survives(worker) -> None:
    verdict = worker(judge, HARMLESS)
    assert not verdict.killers
    assert "SURVIVED" in verdict.outcome


@slow_test
def test_tests_that_cannot_run_kill_no_mutant(worker) -> None:
    breaks_the_import = Patch("core/raft/tracker/lease.py", "", "from collections.abc import", "from nowhere import")
    verdict = worker(judge, replace(HARMLESS, patches=(breaks_the_import,)))
    assert not verdict.killers
    assert "pytest ended with status" in verdict.outcome


@slow_test
def test_a_patch_that_does_not_fit_is_reported(worker) -> None:
    verdict = worker(judge, replace(HARMLESS, patches=(Patch("client/runtime/clock.py", "now", "gone", ""),)))
    assert not verdict.killers
    assert "the patch does not fit" in verdict.outcome


def call_with_test(function, argument, source: str):
    """Call the function in a sandbox that has one more file of tests."""
    (runner.sandbox().directory / "test_it.py").write_text(source)
    return function(argument)


@slow_test
def test_a_test_that_fails_without_a_mutant_is_no_proof(worker) -> None:
    source = "def test_that_passes(): pass\ndef test_that_fails(): assert False"
    assert worker(call_with_test, confirm, ["test_it.py::test_that_passes"], source) == ""
    assert "fails without any mutant" in worker(call_with_test, confirm, ["test_it.py::test_that_fails"], source)
    assert "status" in worker(call_with_test, confirm, ["test_it.py::test_that_is_not_there"], source)


@slow_test
@pytest.mark.parametrize("is_long", [False, True])
def test_a_killer_is_confirmed_in_the_form_in_which_it_has_failed(is_long: bool, worker) -> None:
    source = "from tests.support.long_tests import LONG\ndef test_it(): assert LONG {} " + str(is_long)
    fails_in_this_form, fails_in_the_other = source.format("is not"), source.format("is")
    killers = worker(call_with_test, judge, replace(HARMLESS, tests=("test_it.py",)), fails_in_this_form).killers
    assert "fails without any mutant" in worker(call_with_test, confirm, killers, fails_in_this_form)
    assert worker(call_with_test, confirm, killers, fails_in_the_other) == ""


BY_CHANCE = """
from pathlib import Path

def test_that_fails_the_first_time():
    mark = Path(__file__).with_suffix(".mark")
    is_first, _ = not mark.exists(), mark.touch()
    mark.unlink() if not is_first else None
    assert not is_first
"""


@slow_test
@pytest.mark.parametrize("rest", ["", "def test_that_notices(): assert False"])
def test_a_test_that_fails_once_and_not_again_does_not_count(rest: str, worker) -> None:
    verdict = worker(call_with_test, judge, replace(HARMLESS, tests=("test_it.py",)), BY_CHANCE + rest)
    assert verdict.killers == (("test_it.py::test_that_notices",) if rest else ())
    assert rest or "SURVIVED" in verdict.outcome


def test_a_test_belongs_to_a_layer() -> None:
    assert layer_of("tests/modules/core/raft/test_paper_5_4.py::test_x") == "paper"
    assert layer_of("tests/modules/core/raft/test_core.py::test_x") == "unit"
    assert layer_of("tests/modules/core/storage/test_storage.py::test_x[1]") == "storage"
    assert layer_of("seed 1") == "simulation"


# ---- the program -----------------------------------------------------------------------------------------------------


def test_a_name_is_a_beginning_or_a_pattern() -> None:
    assert [mutant.name for mutant in find(["the vote is not"])] == ["the vote is not written"]
    assert len(find(["*promise*"])) > 3
    assert find([]) == list(MUTANTS)
    with pytest.raises(LookupError, match="nonsense"):
        find(["nonsense"])


def test_a_mutant_is_to_be_tried_again_when_its_code_or_its_tests_have_changed() -> None:
    (mutant,) = find(["the vote is not written"])
    code = f"raftkv/{mutant.patches[0].module}"
    assert mutant.depends_on([code])
    assert mutant.depends_on(["README.md", *mutant.tests])
    assert not mutant.depends_on(["README.md", "raftkv/tools/shell/main.py", "tests/modules/client/test_repl.py"])
    assert not mutant.depends_on([])


def test_since_lists_mutants_whose_code_has_changed_since_the_commit(capsys, monkeypatch, tmp_path) -> None:
    def git(*words: str) -> None:
        who = ["-c", "user.name=n", "-c", "user.email=e"]
        subprocess.run(["git", *who, *words], cwd=tmp_path, check=True, capture_output=True)

    (mutant,) = find(["the vote is not written"])
    file = tmp_path / "raftkv" / mutant.patches[0].module
    file.parent.mkdir(parents=True)
    file.write_text("before")
    git("init")
    git("add", ".")
    git("commit", "-m", "before")
    monkeypatch.setattr("tests.harness.mutants.cli.ROOT", tmp_path)

    def listed() -> str:
        assert main(["--list", "--since", "HEAD"]) == 0
        return capsys.readouterr().out

    assert mutant.name not in listed()
    file.write_text("after")
    assert mutant.name in listed()


def test_an_unknown_commit_is_wrong_usage(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["--list", "--since", "nonsense"])
    assert ended.value.code == 2
    assert "'nonsense'" in capsys.readouterr().err


def test_the_list_has_a_line_for_each(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--list"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) == len(MUTANTS) + 1
    assert any("the vote is not written" in line and "tests/modules/core/storage" in line for line in lines)


def test_the_shards_together_have_each_mutant_once(capsys) -> None:
    def listed(*words: str) -> list[str]:
        assert main(["--list", *words]) == 0
        return capsys.readouterr().out.splitlines()[1:]

    first, second = listed("--shard=1/2"), listed("--shard=2/2")
    assert sorted(first + second) == sorted(listed())
    assert len(first) - len(second) in (0, 1)


def test_an_unknown_name_is_wrong_usage(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["nonsense"])
    assert ended.value.code == 2
    assert "--list" in capsys.readouterr().err


@slow_test
def test_a_survivor_is_named_at_the_end(capsys, monkeypatch, pool, tmp_path) -> None:
    killed = find(["members without a vote"])
    monkeypatch.setattr("tests.harness.mutants.cli._RECORDS", tmp_path / "records")
    monkeypatch.setattr("tests.harness.mutants.cli.find", lambda names: [HARMLESS, *killed])
    monkeypatch.setattr("tests.harness.mutants.cli.workers", lambda count: nullcontext(pool))
    assert main(["--jobs", "1"]) == 1
    _, first, second, *_, last = capsys.readouterr().out.splitlines()
    assert "SURVIVED" in first
    assert "unit: tests/modules/core/raft/tracker/test_quorum.py" in second
    assert last.startswith("1 of 2 mutants not killed")
    assert last.endswith("harmless")
    assert main(["--left", "--list"]) == 0
    assert [line.split("  ")[0] for line in capsys.readouterr().out.splitlines()[1:]] == ["harmless"]


def test_a_killed_mutant_counts_until_its_code_or_the_test_changes(monkeypatch, tmp_path) -> None:
    (mutant, *_), killer = find(["members without a vote"]), "tests/test_it.py::test_it"
    monkeypatch.setattr("tests.harness.mutants.records.ROOT", tmp_path)
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/test_it.py").write_text("def test_it(): ...")
    Records(tmp_path / "records").add(mutant, (killer, "seed 7"))

    records = Records(tmp_path / "records")
    assert (records.holds(mutant), records.killer_of(mutant)) == (True, killer)
    assert records.unconfirmed([mutant]) == {killer, "seed 7"}
    assert records.unconfirmed([]) == set(), "the mutant has been removed"
    records.confirm([killer, "seed 7"])
    assert Records(tmp_path / "records").unconfirmed([mutant]) == set()

    records.add(mutant, (killer,))
    (tmp_path / "tests/test_it.py").write_text("def test_it(): pass")
    assert not records.holds(mutant)
    assert records.unconfirmed([mutant]) == set()
    (tmp_path / "tests/test_it.py").unlink()
    assert not records.holds(mutant)


def test_the_program_succeeds_if_all_are_killed(capsys) -> None:
    killed = Verdict(HARMLESS, ("tests/test_it.py::test_it",), "", 1.0)
    assert summarize([killed], "", 1.0) == 0
    assert capsys.readouterr().out.splitlines()[-1].startswith("1 mutants, all killed in ")
    assert summarize([killed], "test_it fails without any mutant", 1.0) == 1
