"""Margin deadlines: deliver ≥ X into a margin account before its health factor can fall below h.

    equity, requirement, losses by time ─▶ seconds in which health stays ≥ h ─▶ fill deadline
    MarginNeed + the user's input ─▶ Order: recipient = account, vault = its vault

The user states an outcome, and fillers choose the source, bridge and swap. The worst loss within a
time comes from the margin model's governance parameters (λ by latency bucket), so the deadline is
as reliable as the margin requirement. The requirement is treated as constant, because it moves by
only a small fraction of the position's loss.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from keeper.common.abi import word
from keeper.common.units import PPM
from keeper.contracts.order import OnchainOrder, Order


@dataclass(frozen=True, slots=True)
class MarginNeed:
    """A deposit that a margin account needs.

    Args:
        account: the margin account, 32 bytes.
        chain: the chain whose vault receives the delivery.
        settler: the settler there, 20 bytes.
        vault: 20 bytes.
        token: 20 bytes.
        amount: the minimum delivery in the token's smallest unit.
        health_ppm: the health factor that the account must not fall below before the delivery.
    """

    account: bytes
    chain: int
    settler: bytes
    vault: bytes
    token: bytes
    amount: int
    health_ppm: int = PPM


def seconds_left(
    equity: int, requirement: int, losses: Sequence[tuple[int, int]], health_ppm: int
) -> int:
    """Return for how long an account's health stays at or above a floor; 0 if it may not.

    Args:
        equity: µUSD now.
        requirement: µUSD now.
        losses: (seconds, largest loss within them in µUSD), both rising.
        health_ppm: the floor.
    """
    left = 0
    for seconds, loss in losses:
        if (equity - loss) * PPM < health_ppm * requirement:
            break
        left = seconds
    return left


def make_order(
    need: MarginNeed, input_token: bytes, input_amount: int, now: int, seconds: int
) -> OnchainOrder:
    """Return an order for a delivery within some seconds, on the destination's clock.

    Raises:
        ValueError: no time is left, or the input or output is not positive.
    """
    if seconds <= 0:
        raise ValueError("no time is left before the health floor: reduce the position instead")
    if need.amount <= 0 or input_amount <= 0:
        raise ValueError("an order gives and asks for something")
    order = Order(
        input_token=input_token,
        input_amount=input_amount,
        output_token=word(need.token),
        output_amount=need.amount,
        recipient=need.account,
        vault=word(need.vault),
        destination_chain=need.chain,
        destination_settler=word(need.settler),
    )
    return OnchainOrder(now + seconds, order.encode())


def serves(order: Order, fill_deadline: int, need: MarginNeed, until: int) -> bool:
    """Return whether filling an order meets an account's need by a given time."""
    return (
        order.recipient == need.account
        and order.vault == word(need.vault)
        and order.output_token == word(need.token)
        and order.destination_chain == need.chain
        and order.destination_settler == word(need.settler)
        and order.output_amount >= need.amount
        and fill_deadline <= until
    )
