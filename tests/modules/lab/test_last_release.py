"""The first part gives the same output as in the last release, so that a teacher's seeds and stories stay valid."""

import sys

import pytest

from tests.modules.lab.samples import CORRECT, WRONG
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, run
from tests.support.releases import LAST_RELEASE, program_of

pytestmark = slow_test


@pytest.fixture(scope="module")
def old_client(tmp_path_factory):
    return program_of(LAST_RELEASE, tmp_path_factory.mktemp("release")).with_name("client.py")


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("one_page", "--json"),
        ("timer_reset_by_new_term", "--stage 1"),
        ("votes_twice", "--seed 7"),
        ("entries_sent_once", "--json --seed 2718"),
        ("figure_8", ""),
        ("vote_not_saved", "--stage 3 --seed 1"),
        ("read_at_once", ""),
    ],
)
def test_skeleton_verdict_and_saved_story_are_unchanged(old_client, tmp_path, name, options):
    outputs = []
    for client in old_client, ROOT / "client.py":
        (folder := tmp_path / str(len(outputs))).mkdir()
        (folder / "mine.py").write_text((CORRECT | WRONG)[name], "utf-8")
        lab = [sys.executable, str(client), "lab"]
        assert run([*lab, "new", "skeleton.py"], folder, 120).status == 0
        done = run([*lab, "check", "mine.py", "--save", "story", *options.split()], folder, 120)
        assert (done.status, done.stderr) == (int(name in WRONG), "")
        text = done.stdout.replace(str(client), "client.py")
        outputs.append((text, {file.name: file.read_bytes() for file in folder.iterdir()}))
    assert outputs[0] == outputs[1]
