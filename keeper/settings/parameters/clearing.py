"""Parameters for clearing one margin account across chains.

Clearing grants credits, releases withdrawals, and transfers realised profit and loss between
accounts. Fields that end in `_blocks` are in seconds, except on networks of the first release,
whose contracts count blocks.
"""

from dataclasses import dataclass

from keeper.common.codec import OmitDefault


@dataclass(frozen=True, slots=True)
class ClearingParameters:
    """Parameters for clearing one margin account across chains (docs/explanation/clearing.md).

    Args:
        settlement_assets: assets that count as one dollar in transfers, in order of preference.
        credit_blocks, release_blocks, transfer_blocks: the time until a decision expires.
        netting_ticks: realised PnL is netted over this many ticks before it is transferred.
        transfer_minimum: µUSD; a smaller amount is carried forward.
        credits_per_hour, releases_per_hour, transfers_per_hour, others_per_hour: the rates that
            size each chain's queues from rule set 4 on (capacity.py).
    """

    settlement_assets: tuple[bytes, ...]
    credit_blocks: int
    release_blocks: int
    transfer_blocks: int
    netting_ticks: int
    transfer_minimum: int
    # The defaults are not encoded, so a released network has them too. They must never change.
    credits_per_hour: OmitDefault[int] = 21_600
    releases_per_hour: OmitDefault[int] = 21_600
    transfers_per_hour: OmitDefault[int] = 72_000
    others_per_hour: OmitDefault[int] = 3_600
