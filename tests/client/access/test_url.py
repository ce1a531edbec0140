"""A URL holds a client's addresses, user, password and TLS, and no message shows its password."""

import traceback
from pathlib import Path
from urllib.parse import quote

import pytest

from raftkv import AsyncClient, Client, NotApplied, WrongValue
from raftkv.cli.client import main
from raftkv.client.access.profile import warn_of_default
from raftkv.client.url import parse_url
from tests.support.fake_cluster import FakeCluster
from tests.support.fake_users import FakeUsers
from tests.support.processes import free_addresses
from tests.support.programs import run_main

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
def default_address(monkeypatch):
    """An unused address, which takes the place of the default one."""
    [address] = free_addresses(1)
    monkeypatch.setattr("raftkv.client.arguments.DEFAULT_ADDRESS", address)
    monkeypatch.delenv("RAFTKV_ADDRESSES")
    warn_of_default.cache_clear()
    return address


@pytest.mark.parametrize("url", [f"raftkv://ann:{SECRET}@a:1", f"raftkv://ann:{SECRET}", "raftkv://?profile=missing"])
def test_client_that_ignores_raftkv_url_warns_once_and_says_so_in_errors(default_address, monkeypatch, caplog, url):
    monkeypatch.setenv("RAFTKV_URL", url)
    with Client(timeout=0.1) as client, Client():
        assert default_address in repr(client)
        with pytest.raises(NotApplied, match="RAFTKV_URL names another cluster") as raised:
            client.get("k")
    assert caplog.text.count("RAFTKV_URL names another cluster") == 1
    assert SECRET not in caplog.text + str(raised.value)


@pytest.mark.parametrize("command", [["get", "k"], ["doctor"]])
def test_command_line_says_that_it_ignores_raftkv_url(default_address, monkeypatch, command):
    monkeypatch.setenv("RAFTKV_URL", f"raftkv://ann:{SECRET}@a:1")
    done = run_main(main, "--json", "--timeout", "0.1", *command)
    assert b"RAFTKV_URL names another cluster" in done.out
    assert SECRET.encode() not in done.out + done.errors


@pytest.mark.parametrize("url", ["", "raftkv://?timeout=3", "raftkv://localhost:{port}?members=a:1"])
def test_raftkv_url_that_names_no_other_cluster_causes_no_warning(default_address, monkeypatch, caplog, url):
    monkeypatch.setenv("RAFTKV_URL", url.format(port=default_address.rpartition(":")[2]))
    Client().close()
    assert caplog.text == ""


def test_client_with_addresses_does_not_warn_of_raftkv_url(default_address, monkeypatch, caplog):
    monkeypatch.setenv("RAFTKV_URL", "raftkv://a:1")
    Client(default_address).close()
    monkeypatch.setenv("RAFTKV_ADDRESSES", default_address)
    Client().close()
    assert caplog.text == ""
