"""Parameters of the task auctions.

The price is the winner's payment for the task. Fields that end in `_blocks` are in seconds, except
on networks of the first release, whose contracts count blocks.
"""

from dataclasses import dataclass

from keeper.common.storage.codec import OmitDefault


@dataclass(frozen=True, slots=True)
class CompetitionParameters:
    """Parameters of the task auctions and the bonds that they lock (docs/explanation/auctions.md).

    Args:
        reserve_ppm: minimum price of a task, as a share of its bonus up to `bonus_ppm`.
        start_blocks: the delay from an award to the start of its winner's window.
        exclusive_blocks, step_blocks: the time in which only the winner may execute, and the delay
            between the starts of the later ranks' windows.
        ranks: the maximum number of keepers in one award.
        lock_minimum, lock_price_ppm, lock_value_ppm: the bond that a winner puts at stake, in µUSD:
            max(lock_minimum, lock_price_ppm · price, lock_value_ppm · notional to close).
        lapse_blocks: how long an award stays valid after its last rank has joined. The
            position can then be auctioned again.
        bond_per_unit: smallest units of the bond's native token that are worth 1 µUSD.
        no_reveal_penalty: µUSD, for committing to a hidden bid and not revealing it.
        jail_after: the maximum number of times that repeated misses double a keeper's cooldown,
            during which it is ranked behind the others.
        open_awards: the awards that one keeper may hold at once (snapshot/competition/turns.py).
        recent_awards, share_ppm: a keeper that won more than `share_ppm` of the last
            `recent_awards` yields to a keeper with an equal bid.
        standing_health_ppm: keepers may bid in advance on accounts below this health factor.
        insurance_ppm, committee_ppm, consistency_ppm, protocol_ppm: the split of a task's price.
            The consistency pool rewards keepers that execute the awards they win.
        reward_ticks: ticks between two payments of rewards.
        gas_allowance: the maximum µUSD of gas refunded for one execution. A keeper that spends less
            also gets half of the difference, up to the amount that it spent.
        awards_per_hour: the rate that sizes each chain's queue of awards.
    """

    reserve_ppm: int
    start_blocks: int
    exclusive_blocks: int
    step_blocks: int
    ranks: int
    lock_minimum: int
    lock_price_ppm: int
    lock_value_ppm: int
    lapse_blocks: int
    bond_per_unit: int
    no_reveal_penalty: int
    jail_after: int
    open_awards: int
    recent_awards: int
    share_ppm: int
    rival_ppm: int  # retired (json_format.py)
    standing_health_ppm: int
    insurance_ppm: int
    committee_ppm: int
    consistency_ppm: int
    protocol_ppm: int
    reward_ticks: int
    gas_allowance: int
    awards_per_hour: OmitDefault[int] = 72_000  # not encoded, so this default must never change
