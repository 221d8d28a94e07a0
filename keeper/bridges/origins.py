"""Create the origins for which a keeper signs.

warp routes ─▶ one WarpOrigin per chain                            hyperlane/multisig.py
CCIP tokens ─▶ one MessageSigner per chain, committee and on-ramp  ccip/committee.py

An origin is the keeper's signing state for the bridge messages that leave one chain. A warp route
is a Hyperlane token bridge. A frame is a gossip message with one keeper's signature.
"""

from collections.abc import Sequence

from keeper.bridges.ccip.committee import CCIP_FRAME, MessageSigner
from keeper.bridges.ccip.config_checks import VerifierCommittee
from keeper.bridges.ccip.lane import Ccip
from keeper.bridges.hyperlane.lane import Hyperlane
from keeper.bridges.hyperlane.multisig import HYPERLANE_FRAME
from keeper.bridges.hyperlane.origin import WarpOrigin
from keeper.bridges.origin import Origin
from keeper.bridges.port import Bridge
from keeper.common.units import ChainId
from keeper.settings.keys import address_of

FRAME_SIZES = frozenset({HYPERLANE_FRAME, CCIP_FRAME})
"""Valid frame sizes. A frame of a kind that this keeper does not serve is not an error."""


def signers_of(bridge: Bridge) -> tuple[bytes, ...]:
    """Return the addresses that sign a bridge's messages; empty if keepers do not sign them."""
    if isinstance(bridge, Hyperlane):
        return bridge.validators
    return bridge.committee.signers if isinstance(bridge, Ccip) else ()


def origins_of(bridges: Sequence[Bridge], key: bytes) -> tuple[Origin, ...]:
    """Return the origins of the bridges for which a key is a signer.

    Args:
        bridges: `settings.py` has checked that their warp routes are compatible.
        key: this keeper's.
    """
    signed_bridges = [bridge for bridge in bridges if address_of(key) in signers_of(bridge)]
    routes = [bridge for bridge in signed_bridges if isinstance(bridge, Hyperlane)]
    origins: list[Origin] = []
    if routes:
        origins += [WarpOrigin(routes, end.chain, key) for end in routes[0].deployments]
    groups: dict[tuple[ChainId, VerifierCommittee, bytes], list[Ccip]] = {}
    for token in signed_bridges:
        if isinstance(token, Ccip):
            for end in token.deployments:
                group_key = (end.chain, token.committee, end.on_ramp)
                groups.setdefault(group_key, []).append(token)
    origins += [MessageSigner(tokens, chain, key) for (chain, _, _), tokens in groups.items()]
    return tuple(origins)
