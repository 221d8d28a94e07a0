"""What a keeper sends, and how: whose account, how long it may take, what it may cost at most.

An errand's life is counted by the chain's own clock. Its fee cap keeps a bug or a gas price from
emptying an account. It is in dollars, as coins are worth between a cent and thousands; where an act
has a value of its own, the cap follows from that value instead.
"""

from dataclasses import dataclass
from typing import Protocol

from keeper.common.units import ChainId, Wei
from keeper.transactions.request import Intent, SenderRole

UNPRICED_WEI = 10**18 // 3_000
"""What a dollar is where no feed tells the coin's price."""


class Sending(Protocol):
    """A call, or a step of a transfer."""

    @property
    def chain(self) -> ChainId:
        """Where."""
        ...

    @property
    def to(self) -> bytes:
        """Contract."""
        ...

    @property
    def data(self) -> bytes:
        """Call data."""
        ...


@dataclass(frozen=True, slots=True)
class TransactionProfile:
    """One kind of transaction.

    Args:
        lane: whose account sends it.
        life_s: seconds until it must be mined.
        cap_usd: most that it may cost in gas, in dollars.
    """

    lane: SenderRole
    life_s: int
    cap_usd: int

    def intent(
        self, key: bytes, call: Sending, deadline: int, why: str, *, value: int = 0
    ) -> Intent:
        """Return what the executor takes.

        Args:
            key: the task's id.
            call: what is called.
            deadline: by the chain's clock; `now + life_s` where nothing else says when it is over.
            why: one sentence for the operator.
            value: native coin sent along.
        """
        return Intent(
            key,
            call.chain,
            self.lane,
            call.to,
            call.data,
            deadline,
            Wei(self.cap_usd * UNPRICED_WEI),
            value,
            why,
            cap_usd=self.cap_usd,
        )


SETTLE = TransactionProfile(SenderRole.SETTLEMENT, 600, 150)
"""Brings a sealed decision; its own expiry ends it, this life a decision that has none."""
EXECUTE = TransactionProfile(SenderRole.URGENT, 60, 150)
"""Liquidates; an award ends with its window instead. Later it is another keeper's."""
ACTIVATE = TransactionProfile(SenderRole.SETTLEMENT, 600, 300)
"""Ends the timelock of a new committee: it writes every member's seat."""
REPORT = TransactionProfile(SenderRole.URGENT, 3_600, 150)
"""Proves a lie: a tenth of the bond is the reward, and it stays true."""
DELIVER = TransactionProfile(SenderRole.SETTLEMENT, 600, 300)
"""Brings a bridge's message: 140,000 gas, of CCIP's tokens 250,000; this is dear at 400 gwei."""
FILL = TransactionProfile(SenderRole.SETTLEMENT, 600, 150)
"""Delivers an order."""
TRADE = TransactionProfile(SenderRole.SETTLEMENT, 120, 20)
"""Fills a trader's order at a venue, for its fee."""
TEND = TransactionProfile(SenderRole.SETTLEMENT, 600, 50)
"""Ends a big decision that has waited, or moves a balance to the next vault: 110,000 gas."""
SHIP = TransactionProfile(SenderRole.SETTLEMENT, 1_200, 150)
"""Sends own funds over a bridge: a hundred blocks of the slowest chain."""
REDUCE = TransactionProfile(SenderRole.URGENT, 300, 150)
"""Reduces an own position; the next view asks again."""
HEDGE = TransactionProfile(SenderRole.URGENT, 120, 20)
"""Opens or closes an own position to stay neutral; later another trade is right."""
