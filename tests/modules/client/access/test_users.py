"""Users and roles, through the client library and the client's program, in a real cluster with TLS."""

import asyncio

import pytest

from raftkv import Client, NotApplied, Put, WrongType, WrongValue
from raftkv.client.access import login
from raftkv.client.users import Permission
from raftkv.testing import RaftCluster
from raftkv.tools.shell.commands.users import has_password
from raftkv.tools.shell.main import main
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until
from tests.support.programs import run_main
from tests.support.settings import STEADY


@pytest.fixture(scope="module")
def cluster():
    with RaftCluster(settings=STEADY, tls=True, users={"alice": "secret"}) as cluster:
        yield cluster


@slow_test
def test_users_of_a_cluster_may_use_all_keys_at_once(cluster):
    alice = cluster.client(user="alice")
    alice.set("key", "value")
    with alice.lock("job", ttl=5), alice.watch("key") as watch:
        alice.set("key", "new")
        assert next(watch).value == b"new"
    with pytest.raises(NotApplied, match="permission denied"):
        alice.users.add("bob", "secret")


@slow_test
def test_permission_denied_fails_only_the_call_that_needs_it(cluster):
    users = cluster.client().users
    users.add("bob", "first")
    users.add_role("worker")
    users.grant("bob", "worker")
    users.allow("worker", "readwrite", prefix="jobs/")
    assert users.all()["bob"] == ["worker"]
    assert users.roles()["worker"] == [Permission("readwrite", b"jobs/", b"jobs0")]
    with Client(cluster.addresses, ca=cluster.ca, user="bob", password="first") as bob:
        writes = [bob.set_async(key, "1") for key in ("jobs/1", "other", "jobs/2")]
        assert [write.exception() is None for write in writes] == [True, False, True]
        reads = [bob.get_async(key) for key in ("jobs/1", "key")]
        assert reads[0].result() == b"1"
        assert reads[1].exception().code == "PERMISSION_DENIED"
        assert "none of the user's roles allows this; nothing was read" in str(reads[1].exception())
        for call in (bob.keys, lambda: bob.transaction(then=Put("other", "1")), lambda: bob.remove_member(3)):
            with pytest.raises(NotApplied, match="permission denied") as caught:
                call()
            assert caught.value.code == "PERMISSION_DENIED"
        with pytest.raises(NotApplied, match="none of the user's roles allows this; nothing was done"):
            bob.transaction(then=Put("other", "1"))
        users.forbid("worker", prefix="jobs/")
        with pytest.raises(NotApplied, match="permission denied"):
            bob.get("jobs/1")
    users.remove_role("worker")
    users.remove("bob")


def test_mirror_fails_once_its_user_may_not_read_it(cluster, caplog):
    users = cluster.client().users
    users.add("grace", "secret")
    users.add_role("settings")
    users.grant("grace", "settings")
    users.allow("settings", "read", prefix="settings/")
    with Client(cluster.addresses, ca=cluster.ca, user="grace", password="secret") as grace:
        mirror = grace.mirror("settings/")
        assert not mirror
        users.forbid("settings", prefix="settings/")
        wait_until(lambda: "a mirror has ended: permission denied" in caplog.text, "the mirror has ended")
        for read in (lambda: mirror.get("settings/a"), lambda: "settings/a" in mirror, mirror.items, mirror.refresh):
            with pytest.raises(NotApplied, match="permission denied"):
                read()
        users.allow("settings", "read", prefix="settings/")
        with pytest.raises(NotApplied, match="permission denied"):
            mirror.refresh()
        mirror.close()
    users.remove_role("settings")
    users.remove("grace")


@slow_test
def test_tools_work_within_the_rights_of_a_user_and_survive_a_new_password(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(login, "_NEW_PASSWORD_S", 1.0)
    users, password = cluster.client().users, tmp_path / "password"
    password.write_text("first")
    users.add("frank", "first")
    users.add_role("jobs")
    users.grant("frank", "jobs")
    users.allow("jobs", "readwrite", prefix="jobs/")
    with (
        Client(cluster.addresses, ca=cluster.ca, user="frank", password=password) as frank,
        frank.lock("jobs/lock", ttl=5) as lock,
        frank.watch(prefix="jobs/") as watch,
    ):
        assert frank.mirror("jobs/") is not None
        assert not frank.lock("jobs/lock").acquire(timeout=0)
        for number in range(3):
            password.write_text(f"new-{number}")
            users.set_password("frank", f"new-{number}")
            lock.set("jobs/1", str(number))
            assert next(event.value for event in watch if event.key == b"jobs/1") == b"%d" % number
        users.set_password("frank", "unknown")
        with pytest.raises(NotApplied, match="wrong name or password"):
            next(watch)
        password.write_text("unknown")
    users.remove_role("jobs")


@slow_test
def test_client_goes_on_after_it_has_changed_its_own_password(cluster):
    cluster.client().users.add("carol", "first")
    with Client(cluster.addresses, ca=cluster.ca, user="carol", password="first") as carol:
        assert len(carol.members()) == 3
        cluster.client().users.grant("carol", "root")
        carol.set("key", "1")
        carol.users.set_password("carol", "second")
        carol.set("key", "2")
        assert carol.get("key") == b"2"
        cluster.client().users.set_password("carol", "third")
        with pytest.raises(NotApplied, match="wrong name or password of user 'carol'"):
            carol.get("key")


def test_password_for_a_user_who_logs_in_only_by_certificate_is_refused(cluster):
    cluster.client().users.add("robot", no_password=True)
    options = "--cacert", cluster.ca, "--user", "root:root"
    done = run_main(main, *cluster.addresses, *options, "-c", "USER PASSWORD robot:secret")
    [line] = done.out.decode().splitlines()
    assert done.status == 1
    assert line.startswith("ERROR FAILED_PRECONDITION: this user was added without a password")
    assert line.endswith("; nothing was done")
    with pytest.raises(NotApplied, match="permission denied"):  # only root may learn how a user logs in
        cluster.client(user="alice").users.set_password("robot", "secret")


def test_asyncio_client_manages_users(cluster):
    async def use():
        async with cluster.async_client() as client:
            await client.users.add("dave", "secret")
            await client.users.grant("dave", "everything")
            return await client.users.all(), await client.users.is_enabled()

    users, is_enabled = asyncio.run(use())
    assert users["dave"] == ["everything"]
    assert is_enabled


@slow_test
def test_commands_of_the_program_manage_users(cluster):
    replies = {
        "USER ADD erin:secret": "OK",
        "USER ADD job": "ERROR INVALID_ARGUMENT: no password is given for user job: in a script, write job:password, "
        "or add --no-password for a login by certificate; nothing was done",
        "USER ADD job --no-password": "OK",
        "USER ADD job:secret --no-password": "ERROR INVALID_ARGUMENT: --no-password belongs to USER ADD name, "
        "without a password; nothing was done",
        "USER REMOVE job": "OK",
        "USER PASSWORD erin": "ERROR INVALID_ARGUMENT: no password is given for user erin: in a script, write "
        "erin:password; nothing was done",
        "ROLE ADD reader": "OK",
        "ROLE ALLOW reader read a/ --prefix": "OK",
        "ROLE ALLOW reader write b d": "OK",
        "USER grant-role erin reader": "OK",
        "ROLE LIST": "everything readwrite '' --prefix\nreader read a/ --prefix\nreader write b d",
        "ROLE FORBID reader b d": "OK",
        "USER REVOKE erin reader": "OK",
        "USER revoke erin reader": "ERROR FAILED_PRECONDITION: role is not granted to the user; nothing was done",
        "AUTH STATUS": "1",
        "USER": "ERROR INVALID_ARGUMENT: there is no such action, or it does not take these words: HELP USER "
        "lists the actions; nothing was done",
        "ROLE DO": "ERROR INVALID_ARGUMENT: there is no such action, or it does not take these words: HELP ROLE "
        "lists the actions; nothing was done",
        "USER REMOVE erin": "OK",
        "ROLE REMOVE reader": "OK",
    }
    options = "--cacert", cluster.ca, "--user", "root:root"
    done = run_main(main, *cluster.addresses, *options, "--keep-going", "-c", *replies)
    assert done.out.decode() == "".join(f"{reply}\n" for reply in replies.values())


@pytest.mark.parametrize("action", ["ALLOW everything read", "FORBID everything"])
def test_role_command_refuses_two_ends(cluster, action):
    options = "--cacert", cluster.ca, "--user", "root:root"
    lines = [f"ROLE {action} a/ z --prefix", f"ROLE {action} a/ z --from-key", f"ROLE {action} a/ --prefix --from-key"]
    done = run_main(main, *cluster.addresses, *options, "--keep-going", "-c", *lines)
    refusal = "ERROR INVALID_ARGUMENT: give only one of end, --prefix and --from-key; nothing was done\n"
    assert done.out.decode() == refusal * 3
    assert cluster.client().users.roles()["everything"] == [Permission("readwrite", b"\0", b"\0")]


def test_user_gets_no_password_only_if_that_is_asked_for(cluster):
    users = cluster.client().users
    with pytest.raises(WrongType, match="no_password=True"):
        users.add("nobody", None)  # as from a variable that is not set
    with pytest.raises(WrongValue, match="not both"):
        users.add("nobody", "secret", no_password=True)
    assert "nobody" not in users.all()


def test_right_to_a_range_without_an_end_can_be_revoked(cluster):
    users = cluster.client().users
    users.add_role("tail")
    users.allow("tail", "read", "x", "\0")
    [right] = users.roles()["tail"]
    assert right == Permission("read", b"x", b"\0")
    users.forbid("tail", right.key, right.end)
    assert users.roles()["tail"] == []
    options = "--cacert", cluster.ca, "--user", "root:root"
    lines = ["ROLE ALLOW tail read x --from-key", "ROLE LIST", "ROLE FORBID tail x --from-key", "ROLE REMOVE tail"]
    done = run_main(main, *cluster.addresses, *options, "-c", *lines)
    assert done.out.decode() == "OK\neverything readwrite '' --prefix\ntail read x --from-key\nOK\nOK\n"


def test_line_with_a_password_is_not_kept_in_the_history():
    secret = [
        "USER ADD a:b",
        " user password a:b",
        "GET k\nUSER ADD a:b",
        'USER ADD "anna smith:b"',
        "'USER' 'ADD' 'a:b'",
    ]
    harmless = ["USER ADD a", "USER LIST", "SET user a:b", "USER LIST\nSET k a:b"]
    assert [line for line in secret + harmless if not has_password(line)] == harmless


def test_root_gets_its_role_when_authentication_is_enabled():
    with RaftCluster(size=1) as cluster, cluster.client() as client:
        with pytest.raises(NotApplied, match="root user does not exist; add the user root first"):
            client.users.enable()
        client.users.add("root", "secret")
        client.users.enable()
        with Client(cluster.addresses, user="root", password="secret") as root:
            assert root.users.all() == {"root": ["root"]}
