"""Parameters of the task auctions.

An award ranks the bidders, and rank 0 is the winner. The price is what the winner pays for the
task. A tick is the fixed time step of consensus. Fields that end in `_blocks` are in seconds,
except on networks of the first release.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class CompetitionParameters:
    """Parameters of the task auctions and the bonds that they lock (docs/explanation/auctions.md).

    Args:
        reserve_ppm: minimum price of a task, as a share of the bonus it pays.
        start_blocks: from the present to the start of an award's window.
        exclusive_blocks, step_blocks: rank 0's window; each later rank's head start.
        ranks: the maximum number of keepers in one award.
        lock_minimum, lock_price_ppm, lock_value_ppm: bond locked by an award: the largest of a
            minimum, a share of its price, a share of the value to close.
        lapse_blocks: how long an award may still be executed after `openAt`, when it opens to any
            bonded keeper; then it is voided, so that a fresh task can be made.
        bond_per_unit: smallest units of the bond's native token that are worth 1 µUSD.
        no_reveal_penalty: µUSD, for a commitment that is not revealed.
        jail_after: each of a keeper's incidents, up to this number, doubles the time for which it
            is ranked behind the others.
        open_awards: exclusive awards one keeper may hold at once.
        recent_awards, share_ppm, rival_ppm: a keeper that won more than the share of the last
            awards yields to a rival whose bid is within this distance of its own.
        standing_health_ppm: accounts below this health take bids before they are liquidatable.
        insurance_ppm, committee_ppm, consistency_ppm, protocol_ppm: split of a task's price.
        reward_ticks: ticks between two payments of rewards.
        gas_allowance: µUSD of gas that one execution may cost; half of what is saved is kept.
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
    rival_ppm: int
    standing_health_ppm: int
    insurance_ppm: int
    committee_ppm: int
    consistency_ppm: int
    protocol_ppm: int
    reward_ticks: int
    gas_allowance: int
