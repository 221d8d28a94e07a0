"""Parse and resolve TCP multiaddrs (libp2p's addresses) with an IP address or a DNS name.

    /dns4/keeper.example/tcp/4001/p2p/12D3KooW… ─▶ peer, address ─▶ /ip4/192.0.2.7/tcp/4001

Names are resolved on every dial, so a peer can change its IP address.
"""

import re
import socket
from contextlib import suppress
from ipaddress import AddressValueError, IPv4Address, IPv6Address

import trio

from keeper.common.errors import LocalError
from p2p.identity import peer_id_from_text

_DNS_FAMILIES = {"dns": socket.AF_UNSPEC, "dns4": socket.AF_INET, "dns6": socket.AF_INET6}
_IP_TYPES = {"ip4": IPv4Address, "ip6": IPv6Address}
_HOST_PORT = re.compile(r"(?:\[(?P<six>[^\]/]+)\]|(?P<other>[\w.-]+))(?::(?P<port>\d+))?", re.ASCII)


def endpoint(address: str) -> tuple[str, int]:
    """Return host and port of a TCP multiaddr.

    Raises:
        LocalError: it is not one.
    """
    match address.split("/"):
        case ["", kind, host, "tcp", port, *_] if (
            _is_host(kind, host) and port.isascii() and port.isdigit() and int(port) < 1 << 16
        ):
            return host, int(port)
        case _:
            pass
    raise LocalError(
        "not a TCP multiaddr",
        where=address,
        remedy="write it like /ip4/127.0.0.1/tcp/4001 or /dns4/keeper.example/tcp/4001",
    )


def is_loopback(address: str) -> bool:
    """Return whether only this machine can reach a TCP multiaddr."""
    host, _ = endpoint(address)
    return host in ("localhost", "::1") or address.startswith("/ip4/127.")


def wildcard_for(announced: str, port: int) -> str:
    """Return the address to listen on so that an announced one works; IPv6 takes both families."""
    everywhere = "/ip6/::" if announced.startswith(("/ip6/", "/dns6/")) else "/ip4/0.0.0.0"
    return f"{everywhere}/tcp/{port}"


def public_address(text: str, port: int) -> str:
    """Return the multiaddr of HOST, HOST:PORT, [IPV6]:PORT or a multiaddr; `port` is the default.

    Raises:
        LocalError: the text has none of these forms, or names no particular host.
    """
    address = text.strip().partition("/p2p/")[0]
    if not address.startswith("/"):
        bare = address.count(":") > 1 and not address.startswith("[")
        parts = _HOST_PORT.fullmatch(f"[{address}]" if bare else address)
        if parts is not None:
            host = parts["six"] or parts["other"]
            kind = "ip6" if parts["six"] else "ip4" if host.replace(".", "").isdigit() else "dns"
            address = f"/{kind}/{host}/tcp/{parts['port'] or port}"
    with suppress(LocalError):
        host, number = endpoint(address)
        if number and host not in ("0.0.0.0", "::"):  # noqa: S104 compared, not bound
            return address
    raise LocalError(
        f"{text!r} is not an address that other keepers can dial",
        where="--address",
        remedy="give a DNS name or IP address with an optional port, like keeper.example:4001",
    )


def _is_host(kind: str, host: str) -> bool:
    if kind in _DNS_FAMILIES:
        return bool(host)
    try:
        return kind in _IP_TYPES and "%" not in host and bool(_IP_TYPES[kind](host))
    except AddressValueError:
        return False


async def resolve(address: str) -> tuple[str, ...]:
    """Resolve an address to numeric multiaddrs.

    The result is empty if the name does not resolve or the address is invalid, which can happen
    because peers supply their own addresses.
    """
    try:
        host, port = endpoint(address)
        kind = address.split("/")[1]
        if kind in _IP_TYPES:
            return (f"/{kind}/{host}/tcp/{port}",)
        address_infos = await trio.socket.getaddrinfo(
            host, port, family=_DNS_FAMILIES[kind], type=socket.SOCK_STREAM
        )
    except OSError, ValueError, LocalError:  # ValueError: the name cannot be encoded
        return ()
    names = {socket.AF_INET: "ip4", socket.AF_INET6: "ip6"}
    return tuple(
        f"/{names[family]}/{sockaddr[0]}/tcp/{sockaddr[1]}"
        for family, *_, sockaddr in address_infos
        if family in names
    )


def read_address(text: str) -> tuple[bytes, str]:
    """Return peer and address of `/ip4/…/tcp/…/p2p/12D3KooW…`.

    Raises:
        LocalError: it is not one.
    """
    address, _, peer = text.partition("/p2p/")
    endpoint(address)
    try:
        return peer_id_from_text(peer), address
    except ValueError as error:
        raise LocalError(
            "a bootstrap address must end with the keeper's peer id",
            where=text,
            remedy="copy it from `keeper status` of a running keeper",
        ) from error
