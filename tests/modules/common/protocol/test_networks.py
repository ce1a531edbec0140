"""The values of TRUSTED_NETWORKS."""

import pytest

from raftkv.common.protocol.networks import parse_ip, parse_networks
from raftkv.server.config import ConfigError, NodeConfig

PRIVATE = "10.255.0.1 172.31.0.1 192.168.0.1 100.127.0.1 169.254.0.1 [fd00::1] [fe80::1%eth0] [::ffff:10.0.0.1]"
PUBLIC = "192.0.2.1 172.32.0.1 100.128.0.1 198.18.0.1 [2001:db8::1] [::ffff:192.0.2.1] [::a00:1] [2002:a00:1::]"


def trusted(setting, hosts):
    return [host for host in hosts.split() if any(parse_ip(host) in each for each in parse_networks(setting))]


def test_default_has_loopback_and_the_private_ranges():
    hosts = f"127.0.0.9 [::1] {PRIVATE}"
    assert trusted(NodeConfig().trusted_networks, f"{hosts} {PUBLIC}") == hosts.split()


def test_list_replaces_the_default():
    found = trusted("192.0.2.1, 2001:db8::/32 Loopback", f"[::1] {PRIVATE} {PUBLIC}")
    assert found == ["[::1]", "192.0.2.1", "[2001:db8::1]", "[::ffff:192.0.2.1]"]


@pytest.mark.parametrize("setting", ["::ffff:192.0.2.1", "::ffff:c000:201", "::ffff:192.0.2.0/120"])
def test_ipv4_mapped_entry_stands_for_the_ipv4_addresses(setting):
    assert trusted(setting, f"{PUBLIC} 192.0.3.1") == ["192.0.2.1", "[::ffff:192.0.2.1]"]


def test_star_has_all_addresses():
    assert trusted("*", PUBLIC) == PUBLIC.split()


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ("kv.example.com", "is not an IP address, a range such as 203.0.113.0/24, or one of loopback, private, *"),
        ("0.0.0.0", "is the address of no caller: write * to trust all addresses"),
        ("::ffff:0.0.0.0", "is the address of no caller"),
        ("::", "is the address of no caller"),
        ("10.0.0.0/33", "is not an IP address"),
        ("10.0.0.1:2379", "is not an IP address"),
        ("203.0.113.7/2", "is not the start of its range: write 192.0.0.0/2, or the address alone"),
    ],
)
def test_mistake_is_refused(setting, message):
    with pytest.raises(ConfigError) as refused:
        NodeConfig(trusted_networks=f"private, {setting}")
    assert str(refused.value).startswith(f"TRUSTED_NETWORKS: {setting!r} {message}")
