"""What a keeper signs for: the configured bridges' origins, of every kind.

warp routes ─▶ WarpOrigin a chain, for all of them       frames of hyperlane/multisig.py
tokens ──────▶ Signer a chain, committee and on-ramp     frames of ccip/committee.py
"""

from collections.abc import Sequence

from keeper.bridges.ccip.committee import CCIP_FRAME, MessageSigner
from keeper.bridges.ccip.config_checks import Attesters
from keeper.bridges.ccip.lane import Ccip
from keeper.bridges.hyperlane.lane import Hyperlane
from keeper.bridges.hyperlane.multisig import FRAME
from keeper.bridges.hyperlane.origin import WarpOrigin
from keeper.bridges.origin import Origin
from keeper.bridges.port import Bridge
from keeper.common.units import ChainId
from keeper.settings.keys import address_of

FRAMES = frozenset({FRAME, CCIP_FRAME})
"""Sizes of frames: one of a kind that is not served here is others' business, and no fault."""


def signers_of(bridge: Bridge) -> tuple[bytes, ...]:
    """Return the addresses of those who sign a bridge's messages, or nothing if nobody does."""
    if isinstance(bridge, Hyperlane):
        return bridge.validators
    return bridge.committee.signers if isinstance(bridge, Ccip) else ()


def origins_of(bridges: Sequence[Bridge], key: bytes) -> tuple[Origin, ...]:
    """Return what is to be followed for the bridges that a key signs for.

    Args:
        bridges: warp routes among them fit together, as `settings.py` sees to.
        key: this keeper's.
    """
    mine = [bridge for bridge in bridges if address_of(key) in signers_of(bridge)]
    routes = [bridge for bridge in mine if isinstance(bridge, Hyperlane)]
    found: list[Origin] = []
    if routes:
        found += [WarpOrigin(routes, end.chain, key) for end in routes[0].ends]
    groups: dict[tuple[ChainId, Attesters, bytes], list[Ccip]] = {}
    for token in mine:
        if isinstance(token, Ccip):
            for end in token.ends:
                name = (end.chain, token.committee, end.on_ramp)
                groups.setdefault(name, []).append(token)
    found += [MessageSigner(tokens, chain, key) for (chain, _, _), tokens in groups.items()]
    return tuple(found)
