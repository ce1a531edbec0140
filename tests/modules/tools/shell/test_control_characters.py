"""Stored names with control characters reach no terminal, and forge no line of a list."""

import json
from urllib.request import urlopen

import pytest

from raftkv.testing import RaftCluster
from raftkv.tools.shell.main import main
from tests.support.processes import wait_until

NAME = "é\x1b]0;x\x07\x9b\r\u2028\nforged"
ESCAPED = r"é\x1b]0;x\x07\xc2\x9b\r\xe2\x80\xa8\nforged"


@pytest.fixture(scope="module")
def address():
    with RaftCluster(1) as cluster, cluster.client() as client:
        client.users.add(NAME, no_password=True)
        client.users.add("plain\\name", no_password=True)
        client.users.add_role(NAME)
        client.users.allow(NAME, "read", prefix=NAME)
        client.set_quota(NAME, "1MiB")
        client.queue(f"q{NAME}").put("job", delay=3600)
        yield cluster.addresses[0]


def test_metrics_escape_the_names_of_queues_and_quotas(address):
    def scrape():
        with urlopen(f"http://{address}/metrics", timeout=30) as response:
            text = response.read().decode()
        return 'queue="q' in text and text

    text = wait_until(scrape, "the metrics name the queue")
    label = ESCAPED.replace("\\", "\\\\").replace(r"\\n", r"\n")
    assert f'{{prefix="{label}"}}' in text
    assert f'{{queue="q{label}"}}' in text
    assert text.replace("\n", "").isprintable()


def test_lists_of_users_and_roles_have_one_escaped_line_for_each_name(address, capsys):
    assert main([address, "-c", "USER LIST", "ROLE LIST"]) == 0
    assert capsys.readouterr().out.split("\n") == [
        "plain\\name",
        f"'{ESCAPED}' (escaped)",
        f"'{ESCAPED}' read '{ESCAPED}' --prefix (escaped)",
        "",
    ]


def test_json_has_the_names_unchanged(address, capsys):
    assert main([address, "--json", "-c", "USER LIST"]) == 0
    assert json.loads(capsys.readouterr().out)["value"] == ["plain\\name", f"'{NAME}'"]
