"""Objects that the last release has pickled still load, as from Django's cache or Celery's messages and results."""

import asyncio
import os
import pickle
import sys

import pytest

from raftkv import Client, WrongValue
from tests.releases import pickling_program
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, free_addresses, run
from tests.support.releases import LAST_RELEASE, program_of

pytestmark = slow_test


@pytest.fixture(scope="module")
def pickles(tmp_path_factory):
    """Each pickle, and what its object looked like in the last release."""
    directory = tmp_path_factory.mktemp("pickles")
    environment = {**os.environ, "PYTHONPATH": str(program_of(LAST_RELEASE, directory / "release").parent)}
    with Cluster(directory / "cluster", 1, is_forked=True) as cluster:
        cluster.start()
        done = run([sys.executable, pickling_program.__file__, *cluster.addresses, "all"], directory, env=environment)
        assert done.status == 0, done.stderr
        yield pickle.loads((directory / "all").read_bytes())


def load(pickles, name):
    [data] = [data for data, seen in pickles if seen["type"] == name]
    return pickle.loads(data)


def test_objects_keep_their_attributes_and_have_the_new_ones(pickles):
    assert len(pickles) > 40
    for data, seen in pickles:
        assert pickling_program.describe(pickle.loads(data)).items() >= seen.items()


def test_objects_can_be_pickled_again(pickles):
    for data, seen in pickles:
        again = pickle.loads(pickle.dumps(pickle.loads(data)))
        assert pickling_program.describe(again).items() >= seen.items()


def test_new_views_load_in_the_last_release(tmp_path):
    with Client(free_addresses(1)) as client:
        (tmp_path / "view").write_bytes(pickle.dumps(client.view("users/")))
    environment = {**os.environ, "PYTHONPATH": str(program_of(LAST_RELEASE, tmp_path / "release").parent)}
    program = "import pickle; print(type(pickle.load(open('view', 'rb'))).__name__)"
    done = run([sys.executable, "-c", program], tmp_path, env=environment)
    assert done.stdout == "View\n", done.stderr


def test_outcome_knows_what_it_has_read(pickles):
    outcome = load(pickles, "Outcome")
    assert [outcome.get(key) for key in ("users/anna", "users/ben", "jobs/1")] == [b"31", None, None]
    with pytest.raises(WrongValue, match="has not read"):
        outcome.get("users/carl")


def test_clients_views_and_operations_work(pickles):
    with load(pickles, "Client") as client:
        assert client.transaction(then=load(pickles, "PutJob"))
        assert client.queue("mails").stats().waiting == 1
    assert dict(load(pickles, "View")) == {"anna": 31}
    assert load(pickles, "Users").all() == {}
    assert asyncio.run(load(pickles, "AsyncView").get("anna")) == 31
