"""Nodes before and after a recovery. tests/explorer has the rules, and tests/modules/tools/datadir/test_recover.py the
files."""

import shutil

import pytest

from raftkv import Client
from raftkv.core.storage.data_directory import read_identity
from raftkv.tools.datadir import main as admin
from raftkv.tools.datadir import recover
from raftkv.tools.doctor.diagnosis import diagnose
from tests.support.certificates import Authority
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until
from tests.support.settings import FAIRLY_STEADY

pytestmark = [slow_test, pytest.mark.builtin_transport]


@pytest.fixture
def stopped(make_cluster):
    cluster = make_cluster()
    cluster.start()
    with cluster.client(60) as client:
        client.set("k", "old")
    cluster.wait_caught_up(60)
    cluster.kill()
    return cluster


@pytest.fixture
def run(stopped, capsys):
    def run(id, *options):
        status = recover.main([str(id), *stopped.founders, "--data-dir", str(stopped[id].data_dir), *options])
        return status, "".join(capsys.readouterr())

    return run


def confirm(run, id, *options):
    assert run(id, *options, "--confirm", run(id, *options)[1].split()[-1])[0] == 0


def force(source, target, *options):
    assert not admin.main(["force-new-cluster", str(source), "--data-dir", str(target), admin.CONFIRMATION, *options])


def test_all_members_keep_one_command_through_three_generations(stopped, run, tmp_path):
    stopped.configure(FAIRLY_STEADY)
    first = read_identity(stopped[2].data_dir).cluster_id
    force(stopped[2].data_dir.rename(tmp_path / "old"), stopped[2].data_dir)
    shutil.rmtree(stopped[1].data_dir)
    confirm(run, 3, "--set-aside")
    stopped[2].start()
    stopped.start([stopped[1], stopped[3]])
    with Client([stopped[2].address], 60) as client:
        for node in stopped[1], stopped[3]:
            wait_until(lambda node=node: f"ADD {node.id}={node.address}" in node.log, "it names its ADD")
            client.add_member(node.id, node.address)
            stopped.wait_voter(client, node, 60)
        client.queue("jobs").put("first")
        revision = client.entry("k").revision
    stopped.wait_caught_up(60)
    stopped.kill()
    second = read_identity(stopped[3].data_dir).cluster_id
    confirm(run, 3)
    stopped[3].start()
    assert read_identity(stopped[3].data_dir).ancestors == (first, second)
    with Client([stopped[3].address], 60) as client, client.lock("lock"), client.queue("jobs").take() as job:
        assert job.value == "first"
        assert client.compare_and_set("k", "old", "new")
        assert client.entry("k").revision > revision + 10**9


def test_refusal_beside_the_serving_cluster_uses_the_token_up(stopped, run):
    token = run(2)[1].split()[-1]
    stopped.start([stopped[1], stopped[3]])
    stopped.leader(60)
    for options in ("--confirm", token), (), ("--set-aside",):
        status, text = run(2, *options)
        assert (status, "is running at" in text) == (1, True)
    stopped.kill()
    assert "used up" in run(2, "--confirm", token)[1]


def test_report_without_the_tls_settings_says_that_it_cannot_see_the_cluster(stopped, run, tmp_path, monkeypatch):
    authority = Authority(tmp_path, "members")
    files, stopped.ca = authority.issue("member"), authority.ca
    stopped.configure(settings := {"TLS_CERT": files.cert, "TLS_KEY": files.key, "TLS_CA": authority.ca})
    assert "may still serve" not in run(2)[1]
    stopped.start([stopped[1], stopped[3]])
    stopped.leader(60)
    for options in (), ("--set-aside",):
        wait_until(lambda options=options: "may still serve" in run(2, *options)[1], "it warns")
    for name, value in settings.items():
        monkeypatch.setenv(f"RAFTKV_{name}", str(value))
    wait_until(lambda: "is running at" in run(2)[1], "it refuses")


def test_old_member_that_was_added_to_its_successor_stays_stopped_until_it_is_set_aside(stopped, run):
    confirm(run, 2)
    stopped[2].start()
    old = stopped[1]
    old.joins = True
    with Client([stopped[2].address], 60) as client:
        client.add_member(1, old.address)
        old.start(wait=False)
        assert old.wait(60).status == 1
        assert "gives way to cluster" in (old.data_dir / "superseded").read_text()
        confirm(run, 1, "--set-aside")
        old.start()
        stopped.wait_voter(client, old, 60)


def test_replacement_at_a_new_address_reports_the_original(stopped, make_cluster, tmp_path, capsys):
    [new] = make_cluster(size=1).nodes
    force(stopped[1].data_dir, tmp_path / "copy", "--address", new.address)
    assert "so it is a copy" in capsys.readouterr().out
    force(stopped[1].data_dir, new.data_dir, "--address", new.address, "--replaces-original")
    new.start()
    with Client([new.address], 60) as client:
        client.set("k", "new")
        stopped.start()
        wait_until(lambda: "two_clusters" in [each.name for each in diagnose(client).findings], "it is reported")
    with stopped.client(60) as client:
        assert client.get("k") == b"old"
