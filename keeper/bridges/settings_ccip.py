"""`[bridges.NAME]` of kind ccip: a token's pools on the chains of CCIP 2.0, signed for by keepers.

    [bridges.usdc_ccip]
    kind = "ccip"
    asset = "USDC"
    decimals = 6                                      # of the token, the same on all chains
    signers = ["0x…", "0x…", "0x…", "0x…"]            # of the committee verifier, in any order
    threshold = 3
    tag = "0x…"                                       # the verifier's version, 4 bytes
    p95_s = 1200                                      # transfer time; p50_s defaults to half
    [bridges.usdc_ccip.chains.1]
    selector = 5009297550715157269                    # the chain's number in CCIP
    router = "0x…"  on_ramp = "0x…"  off_ramp = "0x…"  registry = "0x…"  rmn = "0x…"
    resolver = "0x…"  verifier = "0x…"                # the ramps' resolver, and its verifier
    token = "0x…"  pool = "0x…"
    lock_box = "0x…"                                  # holds the tokens that the pool locks
    first_block = 0                                   # from which messages are read

A public lane has `security = "multisig"` instead of signers, threshold and tag: how far the
verifiers that CCIP takes by default are trusted. Only funds are sent over it.

The lane is unusable if the contracts differ from these settings.
"""

from collections.abc import Mapping
from typing import Any

from keeper.bridges.ccip.config_checks import Attesters, CcipEnd
from keeper.bridges.ccip.lane import Ccip
from keeper.bridges.settings_fields import (
    address,
    known,
    security,
    signers,
    timing,
    whole,
)
from keeper.common.hashing import keccak
from keeper.common.units import ChainId, symbol
from keeper.settings.parameters import BridgeClass

MOST_DECIMALS = 36
"""The maximum token decimals; 10**36 units already exceed practical use of a 128-bit bucket."""
_TOKEN = {
    *("kind", "asset", "decimals", "signers", "threshold", "tag", "p50_s", "p95_s", "chains"),
}
_PUBLIC = _TOKEN - {"signers", "threshold", "tag"} | {"security"}
_PLACES = (
    *("router", "on_ramp", "off_ramp", "registry", "rmn"),
    *("resolver", "verifier", "token", "pool"),
)
"""Fields of CcipEnd."""
_END = {"selector", "lock_box", "first_block", *_PLACES}


def token_of(row: Mapping[str, Any], verifier: bytes) -> Ccip:
    """Return the token of a section.

    Args:
        row: the section.
        verifier: identifies the keepers' committee, 32 bytes.

    Raises:
        ValueError, KeyError, TypeError, AttributeError: the section is invalid.
    """
    risk = security(row)
    known(row, _TOKEN if risk is None else _PUBLIC)
    decimals = whole(row, "decimals")
    if decimals > MOST_DECIMALS:
        raise ValueError(f"decimals is at most {MOST_DECIMALS}")
    committee = _committee(row) if risk is None else Attesters(b"", (), 0)
    ends = [_end(name, body) for name, body in row["chains"].items()]
    if len(ends) < 2 or len({end.selector for end in ends}) != len(ends):
        raise ValueError("a token is on at least two chains, each with a selector of its own")
    return Ccip(
        symbol(row["asset"]), decimals, ends, committee,
        verifier=verifier if risk is None else keccak(b"ccip"), timing=timing(row),
        security=BridgeClass.BONDED if risk is None else risk,
    )  # fmt: skip


def _committee(row: Mapping[str, Any]) -> Attesters:
    threshold = whole(row, "threshold")
    tag = bytes.fromhex(row["tag"].removeprefix("0x"))
    if len(tag) != 4 or not any(tag):
        raise ValueError(f"tag {row['tag']!r} is not 4 bytes")
    who = signers(row["signers"], threshold, "signers")
    return Attesters(tag, tuple(sorted(who)), threshold)


def _end(name: str, body: Mapping[str, Any]) -> CcipEnd:
    known(body, _END)
    selector = whole(body, "selector")
    if not 0 < selector < 1 << 64:
        raise ValueError(f"selector {selector} is no number of a chain in CCIP")
    places = {key: address(body[key]) for key in _PLACES}
    if "lock_box" in body:
        places["lock_box"] = address(body["lock_box"])
    first = whole(body, "first_block", 0)
    return CcipEnd(ChainId(int(name)), selector, first_block=first, **places)
