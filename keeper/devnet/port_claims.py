"""Keep two processes from choosing the same free TCP port.

A chosen port stays closed until its keeper has started, and again during each restart. The chooser
therefore holds the UDP port of the same number, which does not hinder the TCP listener.
"""

import os
import socket
from collections import deque

MAX_CLAIMS = 128
"""Each claim is an open file. A devnet of 16 keepers has about 40 ports."""
_claims = deque[int]()


def claim_port(port: int) -> bool:
    """Return whether a loopback port is free and unclaimed, and then claim it for this process."""
    with socket.socket() as probe, socket.socket(type=socket.SOCK_DGRAM) as claim:
        try:
            claim.bind(("127.0.0.1", port))
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        if len(_claims) < MAX_CLAIMS:
            _claims.append(claim.detach())
        else:  # the new claim replaces the oldest in its descriptor
            _claims.append(os.dup2(claim.fileno(), _claims.popleft(), inheritable=False))
    return True
