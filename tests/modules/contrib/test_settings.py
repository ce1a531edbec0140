"""Settings in the forms that people bring from Redis."""

from pathlib import Path

import pytest

from raftkv import WrongValue
from raftkv.contrib.settings import client_settings
from tests.support.long_tests import quick_test

pytestmark = quick_test


@pytest.mark.parametrize(
    ("location", "options", "addresses", "arguments"),
    [
        (["raftkv://a:1/0", "raftkv://b:2/0"], {"db": 0}, "raftkv://a:1,b:2", {}),
        ("raftkv://u:p/1,;?@a:1;raftkv://u:p/1,;?@b:2", {"password": None}, "raftkv://u:p/1,;?@a:1,b:2", {}),
        ("raftkv://a:1,b:2/0?ca=/certs/1", {"SOCKET_TIMEOUT": 2}, "raftkv://a:1,b:2?ca=/certs/1", {"timeout": 2}),
        (["raftkv://u@a:1", "b:2?tls=1"], {"password": "p"}, "raftkv://u@a:1,b:2?tls=1", {"password": "p"}),
        (["a:1", "b:2"], {"USERNAME": "u", "PASSWORD": "p"}, "a:1,b:2", {"user": "u", "password": "p"}),
        ("a:1", {"PASSWORD": "", "SSL": True}, "a:1", {"tls": True}),
        ("a:1", {"tls": False, "SSL": True}, "a:1", {"tls": True}),
        ("a:1", {"ssl_cert_reqs": None}, "a:1", {"tls": True}),
        ("a:1", {"SSL": False, "ssl_password": None}, "a:1", {"tls": False}),
        ("a:1;b:2", {"password_file": "/run/secret"}, "a:1,b:2", {"password": Path("/run/secret")}),
    ],
)
def test_setting_becomes_the_clients_arguments(location, options, addresses, arguments, caplog):
    assert (client_settings(location, options), caplog.text) == ((addresses, arguments), "")


@pytest.mark.parametrize(
    ("location", "options", "advice"),
    [
        ("raftkv://ann:secret@a:1/1", {}, "KEY_PREFIX"),
        ("rediss://:secret@a:1/0", {}, "write raftkv://"),
        ("raftkv://:secret@a:1", {}, "user:password"),
        (["raftkv://ann:secret@a:1", "raftkv://ann:secret2@b:2"], {}, "the same login"),
        ("a:1", {"pasword": "secret"}, "password_file"),
        ("raftkv://a:1?tls=false", {"ssl": True}, "the URL has tls=false"),
        ("a:1", {"SSL_CA_DATA": "secret"}, "replace the option SSL_CA_DATA"),
        ("a:1", {"TLS_CONTEXT": "secret"}, "replace the option TLS_CONTEXT"),
        ("a:1", {"CONNECTION_POOL_KWARGS": {"credential_provider": "secret"}}, "asks for TLS or a login"),
    ],
)
def test_error_says_what_to_write_and_has_no_password(location, options, advice):
    with pytest.raises(WrongValue, match=advice) as caught:
        client_settings(location, options)
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    ("nested", "arguments"),
    [
        ({"max_connections": 5}, {}),
        ({"ssl": True}, {"tls": True}),
        ({"ssl_cert_reqs": None}, {"tls": True}),
        ({"connection_class": "redis.SSLConnection"}, {"tls": True}),
        ({"ssl_ca_certs": "ca.pem"}, {"ca": "ca.pem"}),
        ({"username": "u", "password": "p"}, {"user": "u", "password": "p"}),
    ],
)
@pytest.mark.parametrize("group", ["CONNECTION_POOL_KWARGS", "REDIS_CLIENT_KWARGS"])
def test_nested_options_of_django_redis_keep_their_tls_and_login(group, nested, arguments):
    assert client_settings("a:1", {group: nested}) == ("a:1", arguments)


@pytest.mark.parametrize("option", ["CLIENT_CLASS", "MAX_ENTRIES", "timeout"])
def test_option_without_effect_gets_a_warning(option, caplog):
    assert client_settings("raftkv://a:1?timeout=1", {option: 5}) == ("raftkv://a:1?timeout=1", {})
    assert f"option {option} has no effect" in caplog.text
