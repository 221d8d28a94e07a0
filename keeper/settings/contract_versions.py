"""Name every change between the versions of a network's contracts that keepers must know of.

Code asks `network.contracts.NAME`, or `network.contracts_on(chain).NAME` for a change that came
with version 4 or later, and never compares the number. No keeper needs to tell version 2 from 3.
docs/reference/contract-versions.md is generated from the fields' docstrings.
"""

from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True)
class Contracts:
    """The behaviour of one contract version. The defaults are those of version 1."""

    counts_seconds: bool = False
    """Expiries, turns and timelocks are in seconds. Otherwise they are in blocks."""
    award_names_bonus: bool = False
    """An award names the bonus of a liquidation. Otherwise the venue computes it."""
    has_pools: bool = False
    """Lenders fund each venue's pool."""
    takes_orders: bool = False
    """Venues queue traders' orders, and cross-chain orders can be auctioned."""
    flows_open_positions: bool = False
    """A flow can open a position. Otherwise it can only close one."""
    checks_votes: bool = False
    """A change of the committee needs the members' own votes besides the group key's signature."""
    migrates_vaults: bool = False
    """A vault can hand over its balances to a successor."""
    takes_heartbeats: bool = False
    """A venue accepts heartbeats. Otherwise keepers renew its pool's credit instead."""
    pays_rebates_from_input: bool = False
    """The settler takes an order's rebate from its input, so that a bid needs no funds."""
    binds_awards: bool = False
    """The Awards contract calls only its own venue, and logs what the payee got."""
    credit_names_losses: bool = False
    """A credit names the realised losses that keepers have seen, and later ones use it up.
    Otherwise losses count from the request on, so keepers can answer only final requests."""
    award_names_position: bool = False
    """An award closes exactly what its owner has not closed of the position that keepers saw.
    Otherwise its executor closes from half to all of its size, on either side."""
    lowers_credit_freely: bool = False
    """An owner can lower a credit below the part in use, so keepers answer no request for 0."""
    delays_orders: bool = False
    """A venue has an order delay, and an opening needs credit for two more minutes."""
    exempts_smaller_side: bool = False
    """An opening on the smaller side of a market needs no room in the pool's credit."""
    logs_deposits: bool = False
    """A vault logs the sum of each account's deposits."""
    has_triggers: bool = False
    """A position has two triggers. Anyone can queue the close of one that the feed has reached."""
    waits_in_stopped_markets: bool = False
    """An order waits for its feed's next round if keepers have stopped its market."""
    quotes_orders: bool = False
    """A venue checks an order once, when it is placed, and members vote for its price. Otherwise
    the order waits for the feed, and its fill can fail."""
    award_names_price: bool = False
    """An award names the agreed price and needs the members' votes, and anyone may execute it after
    the last rank's turn. Otherwise the venue liquidates at its own feed."""
    pauses_expire: bool = False
    """A pause stops no liquidation, and ends by itself unless a quorum extends it."""


CONTRACTS_1 = Contracts()
CONTRACTS_2 = replace(
    CONTRACTS_1,
    counts_seconds=True,
    award_names_bonus=True,
    has_pools=True,
    takes_orders=True,
    flows_open_positions=True,
    checks_votes=True,
    migrates_vaults=True,
)
CONTRACTS_4 = replace(
    CONTRACTS_2, takes_heartbeats=True, pays_rebates_from_input=True, binds_awards=True
)
CONTRACTS_5 = replace(
    CONTRACTS_4,
    credit_names_losses=True,
    award_names_position=True,
    lowers_credit_freely=True,
    delays_orders=True,
    exempts_smaller_side=True,
    logs_deposits=True,
)
CONTRACTS_6 = replace(CONTRACTS_5, has_triggers=True, waits_in_stopped_markets=True)
CONTRACTS_7 = replace(
    CONTRACTS_6,
    waits_in_stopped_markets=False,
    quotes_orders=True,
    award_names_price=True,
    pauses_expire=True,
)

CONTRACT_VERSIONS = {
    1: CONTRACTS_1,
    2: CONTRACTS_2,
    4: CONTRACTS_4,
    5: CONTRACTS_5,
    6: CONTRACTS_6,
    7: CONTRACTS_7,
}
