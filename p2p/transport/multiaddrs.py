"""Where a peer is, as people write it: multiaddrs of TCP, with a number or a name.

    /dns4/keeper.example/tcp/4001/p2p/12D3KooW… ─▶ peer, address ─▶ /ip4/192.0.2.7/tcp/4001

Names are looked up at every dial: who moves keeps its name.
"""

import socket
from ipaddress import AddressValueError, IPv4Address, IPv6Address

import trio

from keeper.common.errors import LocalError
from p2p.identity import peer_id_from_text

_NAMED = {"dns": socket.AF_UNSPEC, "dns4": socket.AF_INET, "dns6": socket.AF_INET6}
_NUMBERED = {"ip4": IPv4Address, "ip6": IPv6Address}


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


def _is_host(kind: str, host: str) -> bool:
    if kind in _NAMED:
        return bool(host)
    try:
        return kind in _NUMBERED and "%" not in host and bool(_NUMBERED[kind](host))
    except AddressValueError:
        return False


async def resolved(address: str) -> tuple[str, ...]:
    """Return the numeric multiaddrs of an address: none if its name is not known now.

    None, too, of what is no address: peers say of themselves where they are.
    """
    try:
        host, port = endpoint(address)
        kind = address.split("/")[1]
        if kind in _NUMBERED:
            return (f"/{kind}/{host}/tcp/{port}",)
        found = await trio.socket.getaddrinfo(
            host, port, family=_NAMED[kind], type=socket.SOCK_STREAM
        )
    except (OSError, ValueError, LocalError):  # a name may have no encoding
        return ()
    names = {socket.AF_INET: "ip4", socket.AF_INET6: "ip6"}
    return tuple(
        f"/{names[family]}/{place[0]}/tcp/{place[1]}"
        for family, *_, place in found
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
