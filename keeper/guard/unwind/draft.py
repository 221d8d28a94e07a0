"""Complete an unwind order before it is signed, and keep its computed values until then.

The debt, the collateral and the nonce can change between printing an order and receiving its
signature. A draft file holds the values that were printed, so that the same order is built again.
"""

import json
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from keeper.common.formatting import round_up
from keeper.common.storage.files import replace_file
from keeper.common.units import NO_DEBT
from keeper.guard.unwind.order import CURRENT_VERSION, SignedOrder, UnwindOrder
from keeper.guard.unwind.signing import SigningInputs

_DRAFTED = ("until", "max_amount", "nonce", "max_sold")


def draft_file(home: Path, owner: bytes) -> Path:
    """Return where the draft of an owner's order is kept."""
    return home / f"unwind-order-{owner.hex()}.json"


def write_draft(path: Path, order: UnwindOrder) -> None:
    """Store the values of an order that could change before its signature comes back."""
    replace_file(path, json.dumps({name: getattr(order, name) for name in _DRAFTED}).encode())


def read_draft(path: Path, until: int) -> dict[str, int]:
    """Return the stored values if they belong to the order with this expiry, otherwise nothing."""
    try:
        row = json.loads(path.read_bytes())
        return {key: int(value) for key, value in dict(row).items() if row["until"] == until}
    except OSError, ValueError, KeyError, TypeError:
        return {}  # the values are computed again, and the signature check catches a difference


def completed(
    order: UnwindOrder,
    inputs: SigningInputs,
    previous: SignedOrder | None,
    drafted: Mapping[str, int],
    *,
    max_amount: int | None,
    hedge: bool,
) -> UnwindOrder:
    """Return an order for the current helper, with a nonce above that of every earlier order.

    Args:
        order: the owner's terms.
        inputs: the position and the helper's state.
        previous: the stored order that this one replaces.
        drafted: the result of `read_draft`.
        max_amount: debt token units that it may repay; None stands for the debt with interest.
        hedge: allow the sale of all collateral, at any health factor.
    """
    if max_amount is None:
        max_amount = drafted.get("max_amount") or _with_interest(inputs.debt.amount)
    last_nonce = max(inputs.order_nonce, previous.order.nonce if previous else 0)
    nonce = drafted.get("nonce") or last_nonce + 1
    order = replace(order, version=CURRENT_VERSION, max_amount=max_amount, nonce=nonce)
    if not hedge:
        return order
    max_sold = drafted.get("max_sold") or _with_interest(inputs.collateral.amount)
    # NO_DEBT is the highest health factor, so it lifts both limits.
    return replace(order, below_ppm=NO_DEBT, above_ppm=NO_DEBT, allow_full=True, max_sold=max_sold)


def _with_interest(units: int) -> int:
    """Return an amount with a 1 % margin for interest, rounded up to two significant digits."""
    return round_up(units * 101 // 100)
