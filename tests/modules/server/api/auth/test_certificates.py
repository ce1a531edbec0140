"""The common name of a client's certificate is its user."""

import json
import ssl
import urllib.error
import urllib.request
from contextlib import ExitStack
from functools import partial

import pytest

from raftkv import Client, NotApplied, RaftNode
from tests.support.certificates import Authority
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, free_addresses


def test_certificate_names_the_user(tmp_path):
    authority = Authority(tmp_path)
    member, ann = authority.issue("member", names=("127.0.0.1", "member.raftkv")), authority.issue("ann")
    settings = {
        "TLS_CERT": member.cert,
        "TLS_KEY": member.key,
        "TLS_CA": authority.ca,
        "PEER_TLS_NAME": "member.raftkv",
    }
    with Cluster(tmp_path, 1, {**settings, "BCRYPT_COST": 4, "CORS": "*"}, is_forked=True) as cluster:
        cluster.ca = authority.ca
        cluster.start()
        with cluster.client() as client:
            client.users.add("root", "p")
            client.users.grant("root", "root")
            client.users.add("ann", "unused")
            client.users.add_role("r")
            client.users.allow("r", "readwrite", prefix="a/")
            client.users.grant("ann", "r")
            client.users.enable()
        with Client(cluster.addresses, ca=authority.ca, cert=ann.cert, key=ann.key) as client:
            client.set("a/1", "v")
            with pytest.raises(NotApplied, match="permission denied: user 'ann' may not write the key 'b'"):
                client.set("b", "v")
        eve = authority.issue("eve")
        with (
            Client(cluster.addresses, ca=authority.ca, cert=eve.cert, key=eve.key) as client,
            pytest.raises(NotApplied, match="the certificate names 'eve', who is no user"),
        ):
            client.get("a/1")

        def read(user, key, **headers):
            context = ssl.create_default_context(cafile=authority.ca)
            context.load_cert_chain(user.cert, user.key)
            url, body = f"https://{cluster.addresses[0]}/v3/kv/range", json.dumps({"key": key}).encode()
            try:
                with urllib.request.urlopen(urllib.request.Request(url, body, headers), context=context) as response:
                    return json.load(response)["kvs"][0]["value"]
            except urllib.error.HTTPError as error:
                with error:
                    return json.load(error)["message"]

        assert read(ann, "YS8x") == "dg=="
        assert read(ann, "Yg==") == read(eve, "YS8x") == "etcdserver: permission denied"
        assert read(member, "YS8x") == "etcdserver: permission denied", "members have no rights over JSON"
        assert read(ann, "YS8x", Authorization="expired") == "etcdserver: invalid auth token"
        assert read(ann, "YS8x", Origin="https://example.com") == "etcdserver: user name is empty"
        assert read(ann, "YS8x", **{"Raftkv-Page": "1"}) == "etcdserver: user name is empty"


def test_certificate_does_not_log_in_if_that_is_switched_off(tmp_path):
    authority, addresses = Authority(tmp_path), free_addresses(1)
    node, root = authority.issue("node"), authority.issue("root", names=())
    settings = {"TLS_CERT": node.cert, "TLS_KEY": node.key, "TLS_CA": authority.ca, "CERT_LOGIN": "off"}
    access = {"ca": authority.ca, "cert": root.cert, "key": root.key}
    with RaftNode(1, addresses, tmp_path / "data", {**settings, "BCRYPT_COST": 4}):
        with Client(addresses, 30, **access) as client:
            client.users.add("root", "secret")
            client.users.enable()
        with Client(addresses, 30, **access) as client, pytest.raises(NotApplied) as refused:
            client.set("key", "value")
        assert refused.value.code == "UNAUTHENTICATED"
        with Client(addresses, 30, user="root", password="secret", **access) as client:
            assert client.get("key") is None


@slow_test
def test_password_takes_precedence_over_the_certificate_also_if_users_are_enabled_later(tmp_path):
    authority = Authority(tmp_path)
    cert, key = authority.issue("member", names=("127.0.0.1", "member.raftkv"))
    settings = {"TLS_CERT": cert, "TLS_KEY": key, "TLS_CA": authority.ca, "PEER_TLS_NAME": "member.raftkv"}
    certificates = [authority.issue(name) for name in ("root", "nobody")]
    with Cluster(tmp_path, 1, {**settings, "BCRYPT_COST": 4}, is_forked=True) as cluster, ExitStack() as stack:

        def connect_as_ann():
            login = {"ca": authority.ca, "user": "ann", "password": "secret"}
            return [stack.enter_context(Client(cluster.addresses, 30, cert=c, key=k, **login)) for c, k in certificates]

        cluster.ca = authority.ca
        cluster.start()
        early = connect_as_ann()
        assert [client.get("k") for client in early] == [None, None]
        users = cluster.client(30).users
        users.add("root", "p")
        users.add("ann", "secret")
        users.enable()
        for client in *early, *connect_as_ann():
            for call in client.members, client.status:
                assert len(call()) == 1
            for call in client.users.all, partial(client.put, "k", "v"), partial(client.get, "k"):
                with pytest.raises(NotApplied, match="permission denied"):
                    call()
            with pytest.raises(NotApplied, match="permission denied: user 'ann'"):
                client.set("k", "v")
