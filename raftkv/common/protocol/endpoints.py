"""Parses the places at which a node serves clients: `host:port`, or a URL as etcd has them."""

from typing import Final, NamedTuple

from raftkv.common.protocol.addresses import AddressError, check_address, is_wildcard

_HAS_TLS: Final = {"http": False, "https": True, "unix": False, "unixs": True}


class Endpoint(NamedTuple):
    scheme: str
    """The URL's scheme; empty for a plain `host:port`."""
    address: str
    """`host:port`, `:port`, or the path of a Unix socket."""

    def __str__(self) -> str:
        return f"{self.scheme}://{self.address}" if self.scheme else self.address

    @property
    def is_unix(self) -> bool:
        return self.scheme.startswith("unix")

    @property
    def has_tls(self) -> bool | None:
        """Whether the scheme asks for TLS; None if there is no scheme."""
        return _HAS_TLS.get(self.scheme)

    @property
    def lacks_host(self) -> bool:
        """Whether the endpoint has no host or a wildcard, and so stands for all addresses of a machine."""
        return not self.is_unix and (self.address.startswith(":") or is_wildcard(self.address))

    def at(self, host: str) -> Endpoint:
        """The same port on this host."""
        return Endpoint(self.scheme, f"{host}:{self.address.rpartition(':')[2]}")


def split_url(url: str) -> Endpoint:
    """Like `parse_endpoint`, without any check."""
    scheme, separator, address = url.partition("://")
    return Endpoint(scheme, address) if separator else Endpoint("", url)


def parse_endpoint(text: str) -> Endpoint:
    """Parse and check `host:port`, `:port` or a URL. Raises AddressError."""
    endpoint = split_url(text)
    if "://" in text and endpoint.scheme not in _HAS_TLS:
        raise AddressError(f"{text!r} must begin with http://, https://, unix:// or unixs://, or be <host>:<port>")
    if not endpoint.is_unix:
        endpoint = Endpoint(endpoint.scheme, endpoint.address.removesuffix("/"))
        check_address(endpoint.address, needs_host=False)
    if not endpoint.address or not text.isprintable():
        raise AddressError(f"{text!r} is no address; a Unix socket is given as in unix:///run/raftkv/socket")
    return endpoint


def split_list(text: str) -> list[str]:
    """The items of a list with commas or spaces between them."""
    return text.replace(",", " ").split()


def parse_endpoints(text: str) -> list[Endpoint]:
    """Parse a list of endpoints with commas or spaces between them. Raises AddressError."""
    return [parse_endpoint(word) for word in split_list(text)]
