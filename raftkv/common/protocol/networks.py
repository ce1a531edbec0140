"""Parses the setting TRUSTED_NETWORKS, and the IP addresses that are compared with it."""

from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final

from raftkv.common.protocol.addresses import AddressError
from raftkv.common.protocol.endpoints import split_list

type IpAddress = IPv4Address | IPv6Address
type Network = IPv4Network | IPv6Network

_NAMED: Final = {
    "loopback": "127.0.0.0/8 ::1",
    "private": "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 100.64.0.0/10 169.254.0.0/16 fc00::/7 fe80::/10",
    "*": "0.0.0.0/0 ::/0",
}
_MAPPED_PREFIX_BITS: Final = 96


def parse_networks(text: str) -> list[Network]:
    """Parse a list of IP addresses, CIDR ranges and the words of `_NAMED`. Raises AddressError."""
    return [_parse_network(each) for word in split_list(text) for each in _NAMED.get(word.lower(), word).split()]


def _parse_network(word: str) -> Network:
    try:
        network = ip_network(word, strict=False)
    except ValueError:
        raise AddressError(
            f"{word!r} is not an IP address, a range such as 203.0.113.0/24, or one of {', '.join(_NAMED)}"
        ) from None
    # In 203.0.113.7/2, a digit is probably missing. Rounding it down would trust a quarter of the internet.
    if int(ip_address(word.partition("/")[0])) != int(network.network_address):
        raise AddressError(f"{word!r} is not the start of its range: write {network}, or the address alone")
    # `parse_ip` converts a caller's IPv4-mapped address to IPv4, so convert the range too.
    if isinstance(network, IPv6Network) and (mapped := network.network_address.ipv4_mapped) is not None:
        network = IPv4Network((mapped, network.prefixlen - _MAPPED_PREFIX_BITS))
    if network.network_address.is_unspecified and network.num_addresses == 1:
        raise AddressError(f"{word!r} is the address of no caller: write * to trust all addresses")
    return network


def parse_ip(host: str) -> IpAddress | None:
    """Return the IP address in a socket's or a member's host, without its zone; None if the host is a name."""
    try:
        address = ip_address(host.strip("[]").partition("%")[0])
    except ValueError:
        return None
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address
