"""Each payment and payout is named by what it has settled."""

import pytest

from keeper.trader.history.movements import BalanceMovement
from keeper.trader.history.purposes import TransferCause, with_purposes

FEE, LOSS = ("trading fee", 3), ("loss", 1_560)


@pytest.mark.parametrize(
    ("events", "purposes"),
    [
        ([FEE, -3, -2, LOSS, -1_561], ["trading fee", "borrowing fee", "loss"]),
        ([("loan", 500), FEE, -3, -500], ["trading fee", "loan"]),
        ([("loss", 20), FEE, -23], ["loss and trading fee"]),
        ([("profit", -60), ("loss", 100), -40, -5], ["loss", "borrowing fee"]),
        ([("profit", -900), FEE, 800, 97, 500], ["profit", "profit", "returned loan"]),
        ([LOSS, "empties", "deposit", -560], ["loss", "debt"]),
        ([LOSS, "empties", "deposit", FEE, -3, -600], ["loss", "trading fee", "borrowing fee"]),
    ],
    ids=["in turn", "overtaken", "together", "netted", "two vaults", "debt", "written off"],
)
def test_a_transfer_has_the_names_of_its_causes(events, purposes):
    rows, causes = [], []
    for time, event in zip(range(100, 9_000, 100), events, strict=False):
        row = 1, time, time, ""
        if isinstance(event, tuple):
            causes.append(TransferCause(time, *event))
        elif event == "deposit":
            rows.append(BalanceMovement(*row, "deposit", "USDC", 0, 1_000))
        else:
            value, balance = (-1_000, 0) if event == "empties" else (event, 1)
            kind = "payout" if value > 0 else "payment"
            rows.append(BalanceMovement(*row, kind, "USDC", 0, value, value, balance=balance))
    named = with_purposes(rows, causes, known_since=0, left_at=0)
    assert [row.purpose for row in named if row.kind != "deposit"] == purposes
