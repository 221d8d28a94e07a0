"""A standalone keeper's default policy: liquidate as much as allowed, and bid nearly the profit.

It uses the sizing and checks of the `liquidation` policy, with two differences. First, it closes
(liquidates) as much as is profitable. `liquidation` stops at a target health factor, so it earns
less on a loan and is outbid. Second, it bids nearly the whole profit. The winner pays the
second-best bid, so a lower bid saves nothing unless bonds run out (pacing.py). The share that it
does not bid covers estimation errors, and is the profit when all keepers bid alike.
"""

from typing import Annotated, ClassVar

import msgspec

from policies.interface.policy import Kind, Manifest
from policies.liquidation import Liquidation, LiquidationConfig


class CloserConfig(LiquidationConfig, frozen=True, forbid_unknown_fields=True):
    """The settings of `liquidation`, with different defaults."""

    close_most: Annotated[
        bool,
        msgspec.Meta(
            description="Close as much as the venue allows, even beyond the target health.",
            extra_json_schema={"updatable": True},
        ),
    ] = True
    bid_share_ppm: Annotated[
        int,
        msgspec.Meta(
            ge=0,
            le=1_000_000,
            description="Share of the profit above min_profit to bid.",
            extra_json_schema={"updatable": True},
        ),
    ] = 950_000


class Closer(Liquidation):
    """Closes (liquidates) as much of a position as is profitable, and bids nearly the profit."""

    # `wants` documents the fields of the market view that the policy reads.
    manifest: ClassVar[Manifest] = Manifest(
        kind=Kind.LIQUIDATION, config=CloserConfig, wants=Liquidation.manifest.wants
    )

    def __init__(self, config: CloserConfig | None = None) -> None:
        super().__init__(config or CloserConfig())
