"""Remember the withdrawals that `keeper wallet withdraw` has requested from the margin account.

A vault stores only the hash of a request. A repeated request would replace it, and would have to
become final again before the keepers pay it.
"""

from pathlib import Path

import msgspec

FILE = "margin-requests.json"


class MarginRequest(msgspec.Struct, frozen=True):
    """A mined request, with its block and the unix time.

    If it is a part of an unfinished `--amount`, that is its `total`, of which `earlier` was paid
    before.
    """

    chain: int
    vault: bytes
    token: bytes
    units: int
    recipient: bytes
    block: int
    time_s: int
    total: int = 0
    earlier: int = 0


def read_requests(home: Path) -> dict[tuple[int, bytes, bytes], MarginRequest]:
    """Return the latest request for each (chain, vault, token)."""
    try:
        requests = msgspec.json.decode((home / FILE).read_bytes(), type=list[MarginRequest])
    except FileNotFoundError, msgspec.DecodeError:  # a request is then made again
        return {}
    return {(request.chain, request.vault, request.token): request for request in requests}


def add_request(home: Path, request: MarginRequest) -> None:
    """Store a request in place of the last one for its balance."""
    (home / FILE).write_bytes(msgspec.json.encode([*read_requests(home).values(), request]))
