"""`[bridges.NAME]` of kind hyperlane: a warp route that this keeper validates and delivers.

    [bridges.usdc]
    kind = "hyperlane"
    asset = "USDC"
    validators = ["0x…", "0x…", "0x…", "0x…"]        # in the multisig's order
    threshold = 3
    p95_s = 60                                        # transfer time; p50_s defaults to half
    [bridges.usdc.chains.1]
    domain = 1                                        # the chain's number in Hyperlane
    router = "0x…"  mailbox = "0x…"  hook = "0x…"  module = "0x…"
    token = "0x…"                                     # where the router holds collateral
    first_block = 0                                   # from which the hook's leaves are read

A public route has `security = "multisig"` instead of validators, threshold and hook: how far its
own validators are trusted. Only funds are sent over it, and its own relayers deliver.

All other routes share validators, and on each chain mailbox, hook and module: one relayer serves
them.
"""

from collections.abc import Mapping
from typing import Any

from keeper.bridges.hyperlane.lane import End, Hyperlane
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

_PUBLIC = {"kind", "asset", "security", "p50_s", "p95_s", "chains"}
_ROUTE = _PUBLIC - {"security"} | {"validators", "threshold"}
_END = {"domain", "router", "mailbox", "hook", "module", "token", "first_block"}


def route_of(row: Mapping[str, Any], verifier: bytes) -> Hyperlane:
    """Return the route of a section.

    Args:
        row: the section.
        verifier: identifies the keepers' committee, 32 bytes.

    Raises:
        ValueError, KeyError, TypeError, AttributeError: the section is invalid.
    """
    risk = security(row)
    known(row, _ROUTE if risk is None else _PUBLIC)
    validators, threshold = tuple[bytes, ...](), 0
    if risk is None:
        threshold = whole(row, "threshold")
        validators = signers(row["validators"], threshold, "validators")
    ends = []
    for name, body in row["chains"].items():
        known(body, _END)
        chain = ChainId(int(name))
        token = body.get("token", "")
        router, mailbox = address(body["router"]), address(body["mailbox"])
        ours = risk is None
        hook = address(body["hook"]) if ours else b""
        module = address(body["module"]) if ours or "module" in body else b""
        held = address(token) if token else b""
        first, domain = whole(body, "first_block", 0), whole(body, "domain")
        ends.append(End(chain, domain, router, mailbox, hook, module, held, first))
    if len(ends) < 2 or len({end.domain for end in ends}) != len(ends):
        raise ValueError("a route joins at least two chains, each with a domain of its own")
    return Hyperlane(
        symbol(row["asset"]), ends, validators, threshold,
        verifier=verifier if risk is None else keccak(b"hyperlane"), timing=timing(row),
        security=BridgeClass.BONDED if risk is None else risk,
    )  # fmt: skip


def fits(one: Hyperlane, other: Hyperlane) -> bool:
    """Return whether one relayer can serve both routes; a public route needs none."""
    if not one.validators or not other.validators:
        return True
    if (one.validators, one.threshold) != (other.validators, other.threshold):
        return False
    mine = {end.chain: (end.domain, end.mailbox, end.hook, end.ism) for end in one.ends}
    theirs = {end.chain: (end.domain, end.mailbox, end.hook, end.ism) for end in other.ends}
    return mine == theirs
