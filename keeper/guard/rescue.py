"""Define the guard's stored records: accounts, their settings, and rescues.

`guard.db` stores these records by field name, so the names and enum values below must not change.
Where a field has a clearer name in the code, `rename` maps it to the stored one.
"""

from decimal import Decimal
from enum import StrEnum
from functools import cached_property

import msgspec

from keeper.bridges.port import BridgeCall, Crossing
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.venues.loans.trigger import TriggerRule

AUTO = 0
"""As a target: restore the health factor to a fixed step above the trigger."""


class GuardSettings(msgspec.Struct, frozen=True, rename={"daily_limit": "most"}):
    """The owner's settings for one account.

    Args:
        floor_ppm: the owner's minimum for the trigger. The guard also computes a minimum from the
            time that its funds need, and trigger = max(floor_ppm, computed minimum).
        target_ppm: the health factor to restore, or `AUTO`.
        daily_limit: the keeper's funds that the account may use within 24 hours, in µUSD.
    """

    floor_ppm: int
    target_ppm: int
    daily_limit: int

    def trigger_and_target(self, rule: TriggerRule, seconds: int) -> tuple[int, int]:
        """Return (trigger, target) for an account whose slowest needed funds take `seconds`.

        The owner's floor and target can raise both values and never lower them.
        """
        automatic = rule.level(seconds)
        trigger = max(self.floor_ppm, automatic)
        if self.target_ppm == AUTO:
            return trigger, trigger + rule.step_ppm
        lowest = max(automatic + rule.step_ppm, trigger + rule.step_ppm // 2)
        return trigger, max(self.target_ppm, lowest)


class GuardedAccount(msgspec.Struct, frozen=True, dict=True, rename={"settings": "wish"}):
    """An account under guard.

    Args:
        owner: its address, 20 bytes.
        venue: the name of its market or exchange, as in `[venues.NAME]` of `keeper.toml`.
        settings: floor, target and limit.
        sources: the (chain, asset) pairs from which funds may be bridged; empty allows all.
    """

    owner: bytes
    venue: str
    settings: GuardSettings
    sources: tuple[tuple[ChainId, bytes], ...] = ()

    @cached_property
    def key(self) -> bytes:
        """The key under which the account and its rescues are stored."""
        return keccak(self.venue.encode() + b"\0" + self.owner)


class RescueMethod(StrEnum):
    """How a rescue improves an account."""

    REPAY = "repay"
    """Pay with funds at the venue: repay debt, or add collateral or margin."""
    TRANSFER = "bring"
    """Transfer funds from elsewhere."""
    UNWIND = "unwind"
    """Reduce the position with its own collateral."""


class RescueState(StrEnum):
    """The stored state of a rescue. It stays OPEN until its outcome is final."""

    OPEN = "open"
    DONE = "done"
    FAILED = "failed"
    RECORDED = "told"
    """Recorded and not sent, because the keeper is not in live mode."""
    SUPERSEDED = "superseded"
    """It had no effect, and another keeper, the owner or a later attempt did its work."""


_STORED_NAMES = {
    "account": "ward",
    "method": "way",
    "repays_on_arrival": "works",
    "result": "said",
    "departure": "left",
}


class Rescue(msgspec.Struct, frozen=True, rename=_STORED_NAMES):
    """One repayment, transfer or unwind (collateral sale), in µUSD and unix seconds.

    Args:
        id: 32 random bytes.
        account: the key of the guarded account.
        amount: the debt that it repays, or the funds that it delivers.
        health_ppm: the account's health factor when it was decided.
        why: the decision as a sentence.
        began_s: when it was decided.
        seconds: how long it is expected to take.
        sends: its transactions in order; the last one moves the money.
        deadline: the chain time by which they must be mined.
        fee_cap: the maximum gas fee of each transaction, in wei.
        bridge, crossing: a transfer's bridge, and its origin, destination and asset.
        repays_on_arrival: the transfer's delivery repays the debt.
        token: the token that leaves the keeper's account; empty for an unwind.
        state: open, or how it ended.
        arrived_s: when a transfer was first seen at its destination; 0 if that was not observed.
        ended_s, result: when it ended, and its transaction hash or the cause of its failure.
        departure: the hash of the transaction that sent a transfer, once that is final.
        source: the id of the option that it uses to improve the account, such as USDC on Base.
        fee: the maximum that a bridge takes in addition to `amount`.
        cost: the estimated gas, bridge fee and slippage.
        below_ppm: a conditional repayment takes effect only below this health factor.
        delivered: a transfer has been seen at its destination.
        returned: the bridge did not deliver the transfer and refunds it at its origin.
        missing: the bridge reported a delivery that did not raise the keeper's balance, or funds
            may have left for an exchange and did not show there.
        venue, action: the exchange that carries it out, and the signed request as JSON.
        paid_from: the id of its reserve, if that is at an exchange or is used under an order.
        outgoing: it withdraws the account's profit for the other side of a hedged position.
        partial: the account is short of its target after it, so the guard continues above the
            trigger. It is cleared once the account has reached the target in any way.
        order: the digest of the protection order or bridge order that it uses.
        number: of a transfer under a bridge order, as the contract counts them from 1.
        foreign: another keeper sent this transfer, so it has no `sends`.
        earned: the fee that its order pays to this keeper.
        approval: the id of the rescue, its own or an earlier one's, whose exact token approval it
            spends. Rescues with one approval cannot move more than that, even after a reorg.
        refused: it failed before its transaction was sent, so it cost no gas.
        adds_collateral: its funds become the loan's collateral, and repay nothing.
        price, limit, fill_price: for an order that reduces a leg, the leg's price at the decision,
            the worst price that it accepts, and the average price that it got; 0 if unknown.
        fair: the price from which such an order's cost is measured, by the group's other legs.
        units: of `token`, which it takes from the keeper's account; 0 if they equal its µUSD.
        debt: of its loan when it was decided; 0 if unknown. A sale can raise more than that.
        sent_s: the chain time at which another keeper sent this transfer; 0 if unknown.
    """

    id: bytes
    account: bytes
    method: RescueMethod
    amount: int
    health_ppm: int
    why: str
    began_s: int
    seconds: int
    sends: tuple[BridgeCall, ...] = ()
    deadline: int = 0
    fee_cap: int = 0
    bridge: bytes = b""
    crossing: Crossing | None = None
    repays_on_arrival: bool = False
    token: bytes = b""
    state: RescueState = RescueState.OPEN
    arrived_s: int = 0
    ended_s: int = 0
    result: str = ""
    departure: bytes = b""
    source: str = ""
    fee: int = 0
    cost: int = 0
    below_ppm: int = 0
    delivered: bool = False
    returned: bool = False
    missing: bool = False
    venue: str = ""
    action: bytes = b""
    paid_from: str = ""
    outgoing: bool = False
    partial: bool = False
    order: bytes = b""
    number: int = 0
    foreign: bool = False
    earned: int = 0
    approval: bytes = b""
    refused: bool = False
    adds_collateral: bool = False
    price: Decimal = Decimal(0)
    limit: Decimal = Decimal(0)
    fill_price: Decimal = Decimal(0)
    fair: Decimal = Decimal(0)
    units: int = 0
    debt: int = 0
    sent_s: int = 0

    @property
    def applied(self) -> int:
        """Its amount, without the proceeds of a sale that go to the owner."""
        is_sale = self.method is RescueMethod.UNWIND and self.debt
        return min(self.amount, self.debt) if is_sale else self.amount

    @property
    def is_unfound(self) -> bool:
        """Whether it is another keeper's transfer that has ended without a known transaction."""
        has_failed = self.foreign and self.state is RescueState.FAILED
        return has_failed and self.crossing is not None and not self.departure

    @property
    def chain(self) -> ChainId:
        """The chain on which its funds leave. A rescue at an exchange has none."""
        return self.crossing.origin if self.crossing else self.sends[-1].chain

    @property
    def reserve(self) -> str:
        """The id of the balance that pays for it, or an empty string."""
        if self.token and self.sends:
            return reserve_id(self.sends[-1].chain, self.token)
        return self.paid_from

    def key(self, index: int) -> bytes:
        """Return the idempotency key that keeps one of its transactions from being sent twice."""
        return keccak(b"guard" + self.id + index.to_bytes(2, "big"))

    def changed(self, **fields: object) -> Rescue:
        """Return a copy with some fields replaced."""
        return msgspec.structs.replace(self, **fields)

    def ended(self, state: RescueState, now_s: int, result: str) -> Rescue:
        """Return a closed copy."""
        return self.changed(state=state, ended_s=now_s, result=result)


def reserve_id(chain: int, token: bytes) -> str:
    """Return the id of the keeper's balance of one token on one chain."""
    return f"{chain}:{token.hex()}"
