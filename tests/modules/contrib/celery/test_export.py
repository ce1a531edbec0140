"""Celery's tasks, results and chords after EXPORT and IMPORT."""

import pytest
from kombu import Queue

from raftkv.tools.shell.main import main
from tests.modules.contrib.celery.conftest import jobs
from tests.modules.contrib.celery.test_results import send_chord
from tests.support.programs import run_main


@pytest.fixture
def round_trip(nodes, client, prefix):
    """Returns a function that replaces all keys by their export. It imports twice, as after a failure."""

    def replace_keys(*options):
        lines = run_main(main, *nodes.addresses, "EXPORT", prefix).out
        client.delete_prefix(prefix)
        for _ in range(2):
            assert run_main(main, *nodes.addresses, "IMPORT", *options, stdin=lines).status == 0

    return replace_keys


def test_tasks_keep_their_order_and_large_results_their_values(app, connection, round_trip):
    sent = [app.tasks["echo"].delay(number).id for number in range(20)]
    app.backend.mark_as_done("large", "x" * 2**21)
    round_trip()
    assert [message.headers["id"] for message in iter(Queue("celery")(connection).get, None)] == sent
    assert app.AsyncResult("large").get(30) == "x" * 2**21


@pytest.mark.parametrize("options", [[], ["--missing"]])
def test_running_chord_sends_its_body_after_its_last_part(app, client, prefix, round_trip, options):
    *first, fourth, last = send_chord(app, client, prefix, 5)
    for finish in first:
        finish()
    round_trip(*options)
    fourth()
    assert jobs(client, prefix).count() == 5
    last()
    assert jobs(client, prefix).count() == 6
