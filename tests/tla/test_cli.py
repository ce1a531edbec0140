"""The command passes only with evidence. A stand-in gives TLC's verdicts, so these tests need no Java."""

import hashlib
import subprocess
import zipfile
from collections import Counter

import pytest

from tests.harness.tla import cli, tlc
from tests.harness.tla.controls import Control
from tests.harness.tla.runs import Recording
from tests.support.compiled import plain_only

pytestmark = plain_only

EVENTS = [{"kind": kind, "member": 1} for kind in ("timeout", "commit", "state")]
FAULTY = 99
"""The seed of the control's run with the bug."""


def recording(seed, error=None, **counts):
    return Recording(seed, 3, EVENTS, Counter(dict.fromkeys(cli.REQUIRED, 1) | counts), error)


@pytest.fixture
def files(tmp_path, monkeypatch):
    jar = tmp_path / "tla2tools.jar"
    with zipfile.ZipFile(jar, "w") as archive:
        archive.writestr("tla2sany/StandardModules/Json.tla", "")
    specification = tmp_path / "raft.tla"
    specification.write_bytes(b"a specification\r\n")
    monkeypatch.setattr(tlc, "SPECIFICATION_SHA256", hashlib.sha256(b"a specification\n").hexdigest())
    monkeypatch.setattr(tlc.shutil, "which", lambda name: name)
    return jar, specification


@pytest.fixture
def command(files, monkeypatch, capsys):
    """Runs seed 1 and one control. `replayed`: seed -> how many events TLC replays."""

    def command(replayed, run=None):
        monkeypatch.setattr(cli, "record", lambda seed: run or recording(seed))
        monkeypatch.setattr(cli, "CONTROLS", [Control("a bug", (), rejected_at="commit")])
        monkeypatch.setattr(Control, "changed_runs", lambda control: [(recording(2), recording(FAULTY))])
        monkeypatch.setattr(tlc.Tlc, "replay", lambda self, runs: [replayed.get(run.seed, len(EVENTS)) for run in runs])
        return cli.main([*map(str, files), "--runs", "1"]), capsys.readouterr().out

    return command


def test_accepted_runs_and_a_rejected_control_pass(command):
    status, output = command({FAULTY: 1})

    assert status == 0
    assert "3 events, 1 leaders, 1 truncations, 1 restarts, 1 snapshots" in output


def test_a_rejected_run_fails_and_says_how_to_repeat_it(command):
    status, output = command({1: 2, FAULTY: 1})

    assert status == 1
    assert "REJECTED at event 3" in output
    assert "--first 1 --runs 1" in output


def test_a_run_that_raised_an_exception_fails_although_tlc_accepts_its_events(command):
    status, output = command({FAULTY: 1}, recording(1, error=ValueError("broken")))

    assert status == 1
    assert "FAILED with ValueError: broken" in output


@pytest.mark.parametrize("name", ["leaders", "truncations", "restarts", "snapshots", "overtaken snapshots"])
def test_a_count_of_zero_fails(command, name):
    status, output = command({FAULTY: 1}, recording(1, **{name: 0}))

    assert status == 1
    assert f"the runs had no {name}" in output


@pytest.mark.parametrize(
    "replayed", [{}, {FAULTY: 0}, {2: 1, FAULTY: 1}], ids=["accepted", "at another event", "also without the bug"]
)
def test_a_control_fails_unless_it_is_rejected_for_its_bug(command, replayed):
    status, output = command(replayed)

    assert status == 1
    assert "control, a bug: NOT REJECTED" in output


@pytest.mark.parametrize("content", [None, b"something else"], ids=["missing", "changed"])
@pytest.mark.parametrize(("which", "source"), [(0, "github.com/tlaplus/tlaplus"), (1, "github.com/ongardie/raft.tla")])
def test_a_wrong_file_gets_one_line_that_says_where_it_is_published(files, capsys, which, source, content):
    files[which].unlink()
    if content:
        files[which].write_bytes(content)

    assert cli.main([*map(str, files)]) == 2
    [line] = capsys.readouterr().err.splitlines()
    assert source in line


@pytest.mark.parametrize(("status", "output"), [(13, '<<"REPLAYED", 1, 3>>\n'), (0, "")])
def test_a_failure_of_tlc_is_no_verdict(files, monkeypatch, status, output):
    monkeypatch.setattr(subprocess, "run", lambda words, **_: subprocess.CompletedProcess(words, status, output, ""))

    with pytest.raises(tlc.TlcError, match="no verdict"):
        tlc.Tlc(*files).replay([recording(1)])


def test_tlc_starts_with_its_usage_statistics_switched_off(files, monkeypatch):
    def run(words, cwd, **_):
        assert f"-Duser.home={cwd}" in words
        assert (cwd / ".tlaplus/esc.txt").read_text() == "NO_STATISTICS\n"
        return subprocess.CompletedProcess(words, 0, '<<"REPLAYED", 1, 2>>\n', "")

    monkeypatch.setattr(subprocess, "run", run)

    assert tlc.Tlc(*files).replay([recording(1)]) == [2]
