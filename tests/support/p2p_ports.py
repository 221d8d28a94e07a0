"""Free TCP ports on loopback, below those that devnets draw at random and that clients get."""

import itertools
import os
import socket

_next = itertools.count(10_000 + os.getpid() % 500 * 20)
_claims: list[int] = []
"""UDP sockets on the latest ports. They keep other test processes from choosing the same ones."""
_MAX_CLAIMS = 64


def free_ports(count: int) -> list[int]:
    """Return ports that are free now."""
    ports: list[int] = []
    while len(ports) < count:
        port = 10_000 + next(_next) % 10_000
        with socket.socket() as probe, socket.socket(type=socket.SOCK_DGRAM) as claim:
            try:
                claim.bind(("127.0.0.1", port))
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            _claims.append(claim.detach())
        if len(_claims) > _MAX_CLAIMS:
            os.close(_claims.pop(0))
        ports.append(port)
    return ports
