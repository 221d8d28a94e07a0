"""Free TCP ports on loopback, below those that devnets draw at random and that clients get."""

import itertools
import os
import socket

_next = itertools.count(10_000 + os.getpid() % 500 * 20)


def free_ports(count: int) -> list[int]:
    """Return ports that are free now."""
    ports: list[int] = []
    while len(ports) < count:
        port = 10_000 + next(_next) % 10_000
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        ports.append(port)
    return ports
