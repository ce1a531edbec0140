"""`raftkv app add`, the settings that it prints, and its profiles, on a cluster of `raftkv setup`."""

import asyncio
import itertools
import os
import re
import shutil
import sys
from unittest import mock

import pytest

from raftkv import Absent, AsyncClient, Client, Delete, NotApplied, OutcomeUnknown, Put
from raftkv.__main__ import main
from raftkv.client.users import Permission, Users
from raftkv.tools.deploy import folder
from raftkv.tools.deploy.editing import issuing
from tests.modules.contrib.conftest import start  # noqa: F401
from tests.support.long_tests import long_test, slow_test
from tests.support.pages import write_programs
from tests.support.processes import ROOT, wait_until
from tests.support.secured_cluster import SecuredCluster, free_host
from tests.support.setup_folders import write_profile

pytestmark = slow_test


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("apps") / "ann's @é+;%41"  # the printed settings have to quote it
    directory.mkdir()
    hosts = [free_host().replace("127.0.0.1", "localhost")]
    with SecuredCluster(directory, hosts=hosts, options=["--days", 3000]) as cluster:
        cluster.start()
        cluster.init()
        yield cluster


@pytest.fixture(scope="module")
def root(cluster):
    return cluster.client()


@pytest.fixture
def url():
    return None


@pytest.fixture
def add(cluster, capfd):
    def add(*words):
        return main(["app", "add", "--profile", str(cluster.admin), *words]), *capfd.readouterr()

    return add


@pytest.fixture
def settings(add):
    status, out, err = add("shop", "--quota", "4MiB")
    assert (status, err) == (0, "")
    parts = re.split(r"# ---- (\w+) ----", out)
    return dict(zip(parts[1::2], parts[2::2], strict=True))


def everything(cluster, root):
    files = {path: path.is_file() and path.read_bytes() for path in cluster.folder.rglob("*")}
    return root.users.all(), root.users.roles(), limits(root), files


def limits(client):
    return {quota.prefix: (quota.max_bytes, quota.evict) for quota in client.quotas()}


def test_full_data_prefix_refuses_writes_and_full_cache_evicts(cluster, add):
    assert add("small", "--quota", "10KiB", "--cache-quota", "8KiB")[0] == 0
    client = cluster.client(user="small")
    for key in "small/a", "small.cache/a", "small.cache/b":
        client.set(key, bytes(6000))
    assert client.keys("small.cache/") == [b"small.cache/b"]
    with pytest.raises(NotApplied, match="quota"):
        client.set("small/b", bytes(6000))
    assert (cluster.profile("small") / "client.key").stat().st_mode & 0o077 == 0
    status, _, err = add("small", "--quota", "1TiB")
    assert (status, "quotas add up" in err) == (0, True)
    add("small", "--quota", "20KiB")
    assert limits(client) == {b"small/": (20 << 10, False), b"small.cache/": (8 << 10, True)}


def test_certificate_has_the_folders_validity_and_is_recorded(cluster, add):
    add("dated", "--quota", "1MiB")
    [certificate] = folder.read_certificates(cluster.profile("dated") / "client.pem")
    assert (certificate.not_valid_after_utc - certificate.not_valid_before_utc).days == 3000 + 1
    recorded = [each.serial for each in folder.read_description(cluster.admin).issued if each.holder == "dated"]
    assert recorded == [f"{certificate.serial_number:x}"]


def test_repeated_command_prints_the_same_and_changes_nothing(cluster, root, add):
    first, before = add("again", "--quota", "1MiB"), everything(cluster, root)
    assert add("again", "--quota", "1MiB") == add("again") == first
    assert everything(cluster, root) == before


@long_test
def test_command_completes_after_an_interruption_at_each_step(cluster, root, add, monkeypatch):
    def interrupted(step, left):
        def call(*arguments, **options):
            step(*arguments, **options)
            if not next(left):
                raise KeyboardInterrupt if step.__name__ == "write_file" else OutcomeUnknown("no response")

        return call

    for steps in itertools.count():
        name, left = f"cut-{steps}", itertools.count(steps, -1)
        with monkeypatch.context() as patch:
            for owner, step in (
                (Users, "_change"),
                (Client, "set_quota"),
                (folder, "write_file"),
                (issuing, "write_file"),
            ):
                patch.setattr(owner, step, interrupted(getattr(owner, step), left))
            if add(name, "--quota", "100KiB")[0] == 0:
                break
        assert add(name, "--quota", "100KiB")[::2] == (0, "")
        data, cache = f"{name}/".encode(), f"{name}.cache/".encode()
        with cluster.client(user=name) as client:
            client.transaction(then=[Put(data, "v"), Put(cache, "v")])
            assert limits(client) == {data: (100 << 10, False), cache: (10 << 10, True)}
        root.users.remove(name)
        root.users.remove_role(f"raftkv.app.{name}")
    assert steps == 14


def test_wrong_input_gets_one_line_and_changes_nothing(cluster, root, add):
    root.users.add("ann", "secret")
    root.users.add_role("orders")
    root.set_quota("nested/part/", "1MiB")
    root.set("used.cache/k", "v")
    (cluster.profile("foreign")).mkdir(parents=True)
    shutil.copy(cluster.admin / "peer-ca.pem", cluster.profile("foreign") / "ca.pem")
    cluster.profile("file").touch()
    write_profile(cluster.profile("copied"), "shop", cluster.addresses, folder.read_ca(cluster.admin))
    before = everything(cluster, root)
    for words, expected in [
        *(([name], "a-z") for name in ("", "Shop", "shop.cache", "../x", "a b", "a\n", "é", "a" * 65, "raftkv.backup")),
        *((["new", f"--quota={size}"], "1 KiB to 1 TiB") for size in ("", "0", "-1GiB", "much", "2TiB", "nan")),
        (["root"], "administrator"),
        (["localhost"], "member"),
        (["ann"], "the user ann"),
        (["orders"], "the role orders"),
        (["nested"], "can't be nested"),
        (["used"], "would evict"),
        (["foreign"], "another cluster"),
        (["copied"], "of the user 'shop'"),
        (["file"], "can't be written"),
        (["new", "--address", "nonsense"], "nonsense"),
        (["new", "--address", free_host(), "--timeout", "0.1"], "repeat the command"),
        (["new", "--profile", str(cluster.folder)], "DIR/admin"),
    ]:
        status, out, err = add("--quota", "1MiB", *words)
        assert (status in (1, 2), out, err.count("\n"), expected in err) == (True, "", 1, True), (words, err)
    assert "--quota" in add("new")[2]
    assert everything(cluster, root) == before


def test_profile_before_the_command_is_not_taken_for_the_addition_of_a_member(cluster, capfd):
    assert main(["--profile", str(cluster.admin), "app", "add", "reordered", "--quota", "1MiB"]) == 0
    assert 'Celery("reordered")' in capfd.readouterr().out
    assert (cluster.profile("reordered") / "client.pem").exists()


def test_user_that_was_replaced_by_hand_is_not_adopted(root, add):
    add("gone", "--quota", "1MiB")
    root.users.remove("gone")
    root.users.add("gone", "secret")
    assert "the user gone" in add("gone")[2]
    assert root.users.all()["gone"] == []


def test_name_of_a_removed_application_is_refused_until_its_certificates_are_revoked(cluster, root, add, tmp_path):
    def refusal():
        before = everything(cluster, root)
        status, out, err = add("reused", "--quota", "1MiB")
        assert (status, out, err.count("\n")) == (1, "", 1)
        assert everything(cluster, root) == before
        return err

    add("reused", "--quota", "1MiB")
    root.users.remove("reused")
    assert "then run ROLE REMOVE raftkv.app.reused" in refusal()
    former = shutil.move(cluster.profile("reused"), tmp_path / "former")
    root.users.remove_role("raftkv.app.reused")
    assert "raftkv setup DIR --revoke reused" in refusal()
    cluster.raftkv("setup", cluster.folder, "--revoke", "reused")
    assert "still accepts the revoked certificates" in refusal()

    cluster.install()
    wait_until(lambda: add("reused", "--quota", "1MiB")[0] == 0, "the node has read the revocation list")
    cluster.client(user="reused").set("reused/k", "v")
    with Client(profile=former, timeout=1) as client, pytest.raises(NotApplied):
        client.get("reused/k")


def test_application_that_a_restore_has_lost_is_added_again_with_its_key(cluster, root, add):
    add("lost", "--quota", "1MiB")
    key = (cluster.profile("lost") / "client.key").read_bytes()
    root.users.remove("lost")
    root.users.remove_role("raftkv.app.lost")
    status, _, err = add("lost", "--quota", "1MiB")
    assert (status, "if this is another application" in err) == (0, True)
    assert (cluster.profile("lost") / "client.key").read_bytes() == key
    cluster.client(user="lost").set("lost/k", "v")


def test_existing_application_gets_a_new_profile_if_its_folder_is_lost(cluster, add):
    add("moved", "--quota", "1MiB")
    shutil.rmtree(cluster.profile("moved"))
    assert add("moved")[::2] == (0, "")
    cluster.client(user="moved").set("moved/k", "v")


def test_command_warns_of_existing_keys_and_rights(root, add):
    root.set("old/k", "v")
    root.users.add_role("reports")
    root.users.allow("reports", "read", prefix="ol")
    status, _, err = add("old", "--quota", "1MiB")
    assert (status, "has keys already" in err, "'reports'" in err) == (0, True, True)
    assert Permission("readwrite", b"old/", b"old0") in root.users.roles()["raftkv.app.old"]


@pytest.mark.parametrize(
    ("name", "other", "suffix"), [("mall", "mall-2", "/"), ("mall-2", "mall", ".cache/"), ("mall", "mall0", "/")]
)
def test_applications_are_kept_apart(cluster, add, name, other, suffix, tmp_path):
    assert [add(each, "--quota", "1MiB")[::2] for each in (name, other)] == [(0, "")] * 2
    prefix, key = other + suffix, f"{other}{suffix}k"
    with cluster.client(user=name) as client, cluster.client(user=other) as owner, owner.lease(60) as lease:
        owner.put(key, "1", lease)
        owner.queue(f"{prefix}q").put("job")
        with owner.lock(f"{prefix}lock"):
            before, portal = owner.items(prefix), client._portal
            for call in [
                lambda: client.get(key),
                lambda: client.get_many([f"{name}/k", key]),
                lambda: client.ttl(key),
                lambda: client.keys("mall"),
                lambda: client.items(prefix),
                lambda: client.set(key, "v"),
                lambda: client.incr(key),
                lambda: client.expire(key, 1),
                lambda: client.delete(key),
                lambda: client.delete_prefix(prefix),
                lambda: client.transaction(Absent(key), Put(f"{name}/k", "v")),
                lambda: client.transaction(then=Delete(prefix="mall")),
                lambda: next(iter(client.watch(prefix=prefix))),
                lambda: client.queue(f"{prefix}q").put("job"),
                lambda: client.queue(f"{prefix}q").take(timeout=30),
                lambda: client.queue(f"{prefix}q").clear(),
                lambda: client.lock(f"{prefix}lock").acquire(timeout=30),
                lambda: client.put(f"{name}/k", "v", lease.id),
                lambda: portal.call(portal.store.revoke(lease.id)),
                lambda: portal.call(portal.store.keep_alive(lease.id)),
                lambda: client.set_quota(prefix, "1KiB", evict=True),
                lambda: client.set_quota(name + suffix, None),
                lambda: client.users.grant(name, f"raftkv.app.{other}"),
                lambda: client.backup(tmp_path / "backup"),
            ]:
                with pytest.raises(NotApplied) as refused:
                    call()
                assert refused.value.code == "PERMISSION_DENIED", call.__code__
            assert prefix not in repr([client.usage(), client.usage(prefix), client.quotas(), client.queues()])
            assert (client.usage(prefix).keys, owner.items(prefix)) == (0, before)


def test_printed_client_works(settings, root):
    with mock.patch.dict(os.environ):
        os.environ.pop("RAFTKV_URL", None)
        exec(settings["Client"], names := {})
    with names["client"] as client:
        client.set("shop/colour", "blue")
    assert root.get("shop/colour") == b"blue"


_CELERY_CALLS = """
from celery import chord
from shop import add, app
assert app.conf.task_acks_late and app.conf.task_reject_on_worker_lost
assert (add.s([1, 2]) | add.si([3, 4])).apply_async(countdown=0.1).get(60) == 7
assert chord([add.s([1]), add.s([2])], add.s())().get(60) == 3
assert add.delay([1000] * 200_000).get(60) == 200_000_000
assert [*app.control.inspect(timeout=60, limit=1).registered().values()] == [["shop.add"]]
"""


def test_printed_celery_settings_run_tasks_and_the_probe_needs_a_worker(cluster, settings, add, start, tmp_path):  # noqa: F811
    write_programs(ROOT / "docs/programming/celery.md", tmp_path)
    (tmp_path / "shop.py").write_text(settings["Celery"] + "@app.task\ndef add(numbers): return sum(numbers)\n")
    worker = start("-m", "celery", "--app", "shop", "worker", "-c1", "--events")
    assert start("-c", _CELERY_CALLS).process.wait(90) == 0
    add("shop-2", "--quota", "1MiB")
    variables = {"CELERY_BROKER_URL": "raftkv://", "CELERY_RESULT_BACKEND": "raftkv://", "RAFTKV_ADDRESSES": ""}
    probe = (tmp_path / "probe.py").read_text()
    programs = {"shop": "import shop; assert shop.add.delay([1]).get(60) == 1\n" + probe, "shop-2": probe, "no": probe}
    probes = [start("-c", text, **variables, RAFTKV_PROFILE=cluster.profile(name)) for name, text in programs.items()]
    assert [each.process.wait(90) for each in probes] == [0, 0, 1]
    assert "permission denied" in probes[1].output()
    assert "RAFTKV_PROFILE" in probes[2].output()
    assert not re.search("denied|raftkv: ", worker.output())
    worker.kill()
    alone = start("-c", probe.replace("timeout=10", "timeout=0.1"))
    assert (alone.process.wait(90), alone.output()) == (1, "")


_DJANGO_CALLS = """
import django, importlib
django.setup()
import mails
from django.conf import settings
from django.core.cache import cache
Session = importlib.import_module(settings.SESSION_ENGINE).SessionStore
session = Session()
session["user"] = "ann"
session.save()
for page in range(10):
    cache.set(page, bytes(100_000))
assert cache.get(0) is None and cache.get(9)
cache.clear()
assert cache.get(9) is None and Session(session.session_key)["user"] == "ann"
print(mails.greet.enqueue("ann").id)
"""


def test_printed_django_settings_evict_pages_but_keep_sessions_and_run_tasks(root, settings, start, tmp_path):  # noqa: F811
    own = 'SECRET_KEY = "k"\nINSTALLED_APPS = ["raftkv.contrib.django"]\n'
    (tmp_path / "settings.py").write_text(settings["Django"] + own)
    mails = "from django.tasks import task\n@task\ndef greet(name): return 'hello, ' + name\n"
    (tmp_path / "mails.py").write_text(mails)
    start("-m", "django", "raftkv_worker", "--settings", "settings")
    site = start("-c", _DJANGO_CALLS, DJANGO_SETTINGS_MODULE="settings")
    assert site.process.wait(90) == 0
    key = f"shop/django/tasks/results/{site.output().split()[-1]}"
    wait_until(lambda: b"hello, ann" in root.get(key), "the task has run", 90)


def test_copy_of_a_profile_serves_asyncio_and_the_program(cluster, settings, tmp_path, monkeypatch, capfd):
    async def write():
        async with AsyncClient() as client:
            await client.set("shop/async", "yes")

    monkeypatch.delenv("RAFTKV_ADDRESSES")
    monkeypatch.setenv("RAFTKV_PROFILE", str(shutil.copytree(cluster.profile("shop"), tmp_path / "copy")))
    asyncio.run(write())
    assert (main(["GET", "shop/async"]), capfd.readouterr().out) == (0, "yes\n")
    assert main(["GET", "other"]) == 1
    monkeypatch.setenv("RAFTKV_USER", "nobody:secret")
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    inner = [sys.executable, "-m", "raftkv", "GET", "other"]
    assert main(["--profile", str(cluster.admin), "LOCK", "other", "--", *inner]) == 0


def test_running_client_uses_the_renewed_certificate_of_a_mounted_secret(cluster, settings, tmp_path):
    expired, mount = shutil.copytree(cluster.profile("shop"), tmp_path / "expired"), tmp_path / "mount"
    folder.write_certificate(expired / "client.pem", "shop", (), folder.read_ca(cluster.admin), -0.001)
    mount.symlink_to(expired)
    with Client(profile=mount, timeout=30) as client:
        with pytest.raises(NotApplied, match="expired") as refused:
            client.get("shop/k")
        assert refused.value.code == "UNAUTHENTICATED"
        mount.unlink()
        mount.symlink_to(cluster.profile("shop"))
        wait_until(lambda: not client.get_async("shop/k").exception(), "the client is accepted")
