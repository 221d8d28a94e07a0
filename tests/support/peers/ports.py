"""Free TCP ports on loopback, below those that devnets draw at random and that clients get."""

import itertools
import os

from keeper.devnet.port_claims import claim_port

_next = itertools.count(10_000 + os.getpid() % 500 * 20)


def free_ports(count: int) -> list[int]:
    candidates = (10_000 + number % 10_000 for number in _next)
    return list(itertools.islice(filter(claim_port, candidates), count))
