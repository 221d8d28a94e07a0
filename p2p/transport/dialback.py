"""Ask a peer to check whether this keeper's port can be reached from outside, and answer others.

    request: port (2 bytes)        response: reached (1 byte) ‖ the requester's IP address as text

The peer dials only the IP address that the request came from, and only exchanges the libp2p
greeting there, so it cannot be used to reach or scan other hosts.
"""

from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv6Address, ip_address

import trio

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from p2p.identity import peer_id_text
from p2p.port import Network, StreamProtocol

DIAL_TIMEOUT_S = 3.0
RESPONSE_TIMEOUT_S = 2 * DIAL_TIMEOUT_S + 2
_GREETING = b"\x13/multistream/1.0.0\n"


@dataclass(frozen=True, slots=True)
class DialBack:
    """The IP address at which a peer sees us, and whether it reached our port there."""

    peer: bytes
    host: str
    reached: bool


def canonical_ip(host: str) -> str:
    """Return an IP address in its canonical form; IPv4 inside IPv6 becomes IPv4.

    Raises:
        ValueError: the text is not an IP address.
    """
    address = ip_address(host)
    return str(address.ipv4_mapped or address if isinstance(address, IPv6Address) else address)


async def answer(peer: bytes, host: str, request: bytes) -> bytes:
    """Dial the requested port at the requester's own IP address.

    Raises:
        RemoteFault: the request is not a port.
    """
    if len(request) != 2:
        raise RemoteFault(peer_id_text(peer), Reason.MALFORMED, "not a port")
    host, greeting = canonical_ip(host), b""
    with trio.move_on_after(DIAL_TIMEOUT_S):
        try:
            async with await trio.open_tcp_stream(host, int.from_bytes(request, "big")) as stream:
                await stream.send_all(_GREETING)
                while len(greeting) < len(_GREETING) and (chunk := await stream.receive_some(64)):
                    greeting += chunk
        except OSError, trio.BrokenResourceError:
            greeting = b""
    return bytes([greeting.startswith(_GREETING)]) + host.encode()


async def ask(network: Network, peer: bytes, port: int) -> DialBack | None:
    """Ask a connected peer to dial back; return None if it gives no usable answer."""
    with suppress(trio.TooSlowError, RemoteFault, ValueError), trio.fail_after(RESPONSE_TIMEOUT_S):
        raw = await network.request(peer, StreamProtocol.DIAL_BACK, port.to_bytes(2, "big"))
        return DialBack(peer, canonical_ip(raw[1:].decode()), raw[:1] == b"\x01")
    return None
