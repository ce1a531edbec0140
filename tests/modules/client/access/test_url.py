"""A URL holds a client's addresses, user, password and TLS, and no message shows its password."""

import traceback
from functools import partial
from pathlib import Path
from urllib.parse import quote

import pytest

from raftkv import AsyncClient, Client, WrongValue
from raftkv.client.arguments import DEFAULT_ADDRESS
from raftkv.client.internal import cluster_of, settings_of
from raftkv.client.url import parse_url
from raftkv.tools.certificates import new_ca
from raftkv.tools.shell.main import main
from tests.support.fake_cluster import FakeCluster
from tests.support.fake_users import FakeUsers
from tests.support.programs import run_main
from tests.support.setup_folders import write_profile

SECRET = "s3cret"


@pytest.mark.parametrize(
    ("url", "addresses", "arguments"),
    [
        ("raftkv://a:1", ["a:1"], {}),
        ("raftkv://a:1/0", ["a:1"], {}),
        ("raftkv://a:1,b:2/0/?ca=/certs/1", ["a:1", "b:2"], {"ca": "/certs/1"}),
        ("raftkv://a:1?members=b:2,[::1]:3&tls=1", ["a:1", "b:2", "[::1]:3"], {"tls": True}),
        ("raftkv://a:1/?members=b%3A2%2Cc%3A3&members=d:4&members=", ["a:1", "b:2", "c:3", "d:4"], {}),
        ("raftkv://?members=kv-{0..1}:3", ["kv-0:3", "kv-1:3"], {}),
        ("RAFTKV://a:1,[::1]:2,kv-{0..1}:3//\n", ["a:1", "[::1]:2", "kv-0:3", "kv-1:3"], {}),
        ("raftkv://a%40b:p%25+/?#,:@@a:1", ["a:1"], {"user": "a@b", "password": "p%+/?#,:@"}),
        ("raftkv://ann@a:1/?password_file=/run/p", ["a:1"], {"user": "ann", "password": Path("/run/p")}),
        ("raftkv://a:1?members=b:2, c:3,", ["a:1", "b:2", "c:3"], {}),
        ("raftkv://a:1?tls=True&timeout=0.5", ["a:1"], {"tls": True, "timeout": 0.5}),
        ("raftkv://a:1?ca=c%40a&cert=c+t&key=k", ["a:1"], {"ca": "c@a", "cert": "c+t", "key": "k"}),
    ],
)
def test_url_is_read(url, addresses, arguments):
    assert parse_url(url) == (addresses, arguments)


def test_client_logs_in_with_a_url_from_an_argument_or_the_environment(monkeypatch):
    password = f"{SECRET}, @/é"
    with FakeCluster(users=FakeUsers(ann=password)) as cluster:
        url = f"raftkv://ann:{quote(password)}@{','.join(cluster.addresses)}"
        monkeypatch.setenv("RAFTKV_ADDRESSES", url)
        for addresses in (url, [url], None):
            with Client(addresses, password="replaced") as client:
                client.set("key", "value")
                assert client.get("key") == b"value"
                assert SECRET not in repr(client) + repr(vars(client))


@pytest.mark.parametrize(
    ("url", "text"),
    [
        (f"raftkv://ann:{SECRET}", "must have the form"),
        (f"raftkv://ann:{SECRET}@host", "must have the form"),
        (f"raftkv://ann:{SECRET}@host:1/shop", "without a path"),
        (f"raftkv://ann:{SECRET}@host:1/10", "no numbered databases"),
        (f"raftkv://ann:{SECRET}@host/0", "with a port"),
        (f"raftkv://ann:{SECRET}@/0", "must have the form"),
        (f"raftkv://:{SECRET}@host:1/0", "a password but no user"),
        (f"raftkv://host:1?password={SECRET}", "unknown option"),
        (f"raftkv://host:1?members=b:2;{SECRET}:3", "commas between"),
        (f"raftkv://host:1?members=b:2?ca={SECRET}", "write & in place of a second"),
        (f"raftkv://host:1?tls={SECRET}", "true or false"),
        (f"raftkv://host:1?timeout={SECRET}", "number of seconds"),
        (f"raftkv://ann:{SECRET}@host:1?password_file=file", "leave one out"),
        (f"raftkv://{SECRET}@host:1", "password is missing"),
        (f"redis://ann:{SECRET}@host:1", "single URL"),
        (f"'raftkv://ann:{SECRET}@host:1'", "remove the quotes"),
        (f'"raftkv://host:1?password={SECRET}"', "remove the quotes"),
        ('"host:1 host:2"', "remove the quotes"),
        ("redis://host:1/0", "begins with raftkv://"),
        (f"raftkv:/ann:{SECRET}@host:1", "begins with raftkv://"),
        (f"ann:{SECRET},@host:1", "begins with raftkv://"),
        ([f"raftkv://ann:{SECRET}@host:1", "host:2"], "single URL"),
    ],
)
def test_wrong_url_is_refused_without_its_password(url, text):
    for kind in (Client, AsyncClient):
        with pytest.raises(WrongValue, match=text) as caught:
            kind(url)
        assert SECRET not in "".join(traceback.format_exception(caught.value))


@pytest.fixture
def set_url(monkeypatch):
    monkeypatch.delenv("RAFTKV_ADDRESSES")
    return partial(monkeypatch.setenv, "RAFTKV_URL")


def settings(*arguments, **options):
    """The client's first address, its login and its timeout. The client does not connect."""
    with Client(*arguments, **options) as client:
        cluster = cluster_of(client)
        login = cluster.access.arguments["user"], cluster.access.arguments["password"]
        return settings_of(client).addresses[0], *login, cluster.timeout


def test_client_and_command_line_follow_raftkv_url(set_url):
    with FakeCluster(1) as cluster:
        set_url(f"raftkv://{cluster.addresses[0]}")
        with Client() as client:
            client.set("colour", "blue")
        assert run_main(main, "get", "colour").out == b"blue\n"


def test_raftkv_url_supplies_only_the_arguments_that_are_left_out(set_url):
    set_url(f"raftkv://ann:{SECRET}@a:1?timeout=3")
    assert settings() == ("a:1", "ann", SECRET, 3)
    assert settings(timeout=1, user="bob", password="own") == ("a:1", "bob", "own", 1)
    assert settings("raftkv://?timeout=2") == ("a:1", "ann", SECRET, 2)
    with pytest.raises(WrongValue, match="password is missing"):
        Client(user="bob")


@pytest.mark.parametrize("url", [f"raftkv://ann:{SECRET}@a:1?timeout=3", "nonsense"])
def test_no_part_of_raftkv_url_is_used_if_something_else_names_the_cluster(set_url, monkeypatch, tmp_path, url):
    set_url(url)
    write_profile(profile := tmp_path / "profile", "shop", ["b:2"], new_ca("ca", 1))
    expected = "b:2", None, None, 10
    assert settings("b:2") == expected
    assert settings(profile=profile) == expected
    for variable, value in ("RAFTKV_ADDRESSES", "b:2"), ("RAFTKV_PROFILE", str(profile)):
        with monkeypatch.context() as patch:
            patch.setenv(variable, value)
            assert settings() == expected


@pytest.mark.parametrize("url", [f"raftkv://ann:{SECRET}", f"redis://ann:{SECRET}@a:1"])
def test_wrong_raftkv_url_is_named_and_never_replaced_by_the_default_address(set_url, url):
    set_url(url)
    with pytest.raises(WrongValue, match=r"^RAFTKV_URL: ") as raised:
        Client()
    assert SECRET not in "".join(traceback.format_exception(raised.value))


@pytest.mark.parametrize("url", ["", "raftkv://"])
def test_raftkv_url_without_a_cluster_leaves_the_default_address(set_url, url):
    set_url(url)
    assert settings()[0] == DEFAULT_ADDRESS
