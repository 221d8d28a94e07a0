"""The sender, lifetime and fee cap of each kind of transaction.

Lifetimes are measured in block time. The fee cap keeps a bug or a gas price spike from emptying an
account. It is in dollars, because native tokens are worth between a cent and thousands of dollars.
If an action has a value of its own, the cap is derived from that value instead.

A `SenderRole` selects one of the keeper's accounts. `URGENT` offers a higher tip than `SETTLEMENT`.
"""

from dataclasses import dataclass, replace
from typing import Protocol, Self

from keeper.chain.gas_estimates import CallKind
from keeper.common.units import PPM, ChainId, Wei
from keeper.transactions.request import SenderRole, TransactionRequest

UNPRICED_WEI = 10**18 // 3_000
"""The wei per dollar that is assumed when no feed has the native token's price."""


class CallToSend(Protocol):
    """A call, or a step of a transfer."""

    @property
    def chain(self) -> ChainId:
        """The chain to send on."""

    @property
    def to(self) -> bytes:
        """The target contract."""

    @property
    def data(self) -> bytes:
        """Call data."""


@dataclass(frozen=True, slots=True)
class TransactionProfile:
    """One kind of transaction.

    Args:
        role: the sender role whose account sends it.
        lifetime_s: seconds within which it must be mined.
        cap_usd: the maximum gas cost in dollars.
        kind: the gas estimate that its receipts update.
        policy: the kind of policy that the income ledger charges with its gas.
        cap_wei: replaces `cap_usd` unless it is None.
        urgent: it is signed first, and gives way to a more valuable one if its cap blocks that.
            It takes part in no race.
        stake_uusd: that of its requests, which then are not signed first.
    """

    role: SenderRole
    lifetime_s: int
    cap_usd: int
    kind: CallKind | None = None
    policy: str = ""
    cap_wei: int | None = None
    urgent: bool = False
    stake_uusd: int | None = None

    def for_calls(self, count: int) -> Self:
        """Return the profile of one transaction with so many calls."""
        cap_wei = None if self.cap_wei is None else self.cap_wei * count
        return replace(self, cap_usd=self.cap_usd * count, cap_wei=cap_wei)

    def earning(self, uusd: int) -> Self:
        """Return the profile of an award that pays this much, which its gas may cost in addition.

        A policy bids at any fee that leaves a profit, and a winner that does not send is slashed.
        """
        return replace(self, cap_usd=self.cap_usd + uusd // PPM)

    def request(
        self,
        key: bytes,
        call: CallToSend,
        deadline: int,
        why: str,
        *,
        value: int = 0,
        bridge: bytes = b"",
    ) -> TransactionRequest:
        """Return the transaction request for the executor.

        Args:
            key: the idempotency key.
            call: the contract call.
            deadline: in block time; `now + lifetime_s` unless the action has its own expiry.
            why: one sentence for the operator.
            value: native token sent along.
            bridge: a transfer's bridge contract on the origin chain; each has its own gas estimate.
        """
        return TransactionRequest(
            key,
            call.chain,
            self.role,
            call.to,
            call.data,
            deadline,
            Wei(self.cap_usd * UNPRICED_WEI if self.cap_wei is None else self.cap_wei),
            value,
            why,
            cap_usd=self.cap_usd if self.cap_wei is None else 0,
            kind=self.kind,
            bridge=bridge,
            urgent=self.urgent,
            exclusive=self.urgent,
            policy=self.policy,
            stake_uusd=self.stake_uusd,
        )


SETTLEMENT_PROFILE = TransactionProfile(SenderRole.SETTLEMENT, lifetime_s=600, cap_usd=150)
"""Submits a sealed decision. The lifetime applies only to decisions without an expiry."""
LIQUIDATION_PROFILE = TransactionProfile(
    SenderRole.URGENT, lifetime_s=60, cap_usd=150, kind=CallKind.AWARD, policy="liquidation"
)
"""Liquidates. An award expires with its window instead, and then passes to another keeper."""
ACTIVATION_PROFILE = TransactionProfile(SenderRole.SETTLEMENT, lifetime_s=600, cap_usd=300)
"""Activates a new committee after its timelock, which stores every member's address."""
SLASHING_PROFILE = TransactionProfile(SenderRole.URGENT, lifetime_s=3_600, cap_usd=150)
"""Reports misbehaviour. The reward is a tenth of the bond, and the evidence stays valid."""
BRIDGE_DELIVERY_PROFILE = TransactionProfile(
    SenderRole.SETTLEMENT, lifetime_s=600, cap_usd=300, kind=CallKind.BRIDGE_DELIVERY
)
"""Delivers a bridge message: 140,000 gas, or 250,000 for CCIP tokens. Costly at 400 gwei."""
ORDER_FILL_PROFILE = TransactionProfile(
    SenderRole.SETTLEMENT, lifetime_s=600, cap_usd=150, kind=CallKind.FILL_ORDER, policy="filling"
)
"""Delivers an order."""
STANDBY_PROFILE = TransactionProfile(
    SenderRole.SETTLEMENT, lifetime_s=120, cap_usd=1_000, policy="protection"
)
"""Requests or fills a standby order. The cap is for the gas limit, of which a fill uses a third."""
TRADE_PROFILE = TransactionProfile(SenderRole.SETTLEMENT, lifetime_s=120, cap_usd=20)
"""Fills a trader's order at a venue, for its fee. A trigger's value sets its own cap."""
VAULT_UPKEEP_PROFILE = TransactionProfile(SenderRole.SETTLEMENT, lifetime_s=600, cap_usd=50)
"""Completes a large payment after its delay, or moves a balance to the next vault: 110,000 gas."""
SHIPMENT_PROFILE = TransactionProfile(
    SenderRole.SETTLEMENT,
    lifetime_s=1_200,
    cap_usd=150,
    kind=CallKind.BRIDGE_SEND,
    policy="routing",
)
"""Bridges the keeper's own funds. The lifetime is a hundred blocks of the slowest chain."""
DELEVERAGE_PROFILE = TransactionProfile(
    SenderRole.URGENT, lifetime_s=300, cap_usd=150, policy="deleverage"
)
"""Reduces one of the keeper's positions. If it expires, the next view requests it again."""
HEDGE_PROFILE = TransactionProfile(SenderRole.URGENT, lifetime_s=120, cap_usd=20, policy="hedging")
"""Opens or closes a hedge. The lifetime is short because the required trade changes."""
