"""Backtests with a scarce bond, against two keepers that run `closer` with the same bond."""

from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

import policies
from policies.api import COLLATERAL, PERP
from policies.backtest.network_terms import FINALITY_S, bond_value
from policies.backtest.score import Score
from policies.backtest.trial import Settings
from policies.data.accounts import HoldingsFile
from policies.data.convert import write_ticks
from policies.data.holdings import AccountHolding
from policies.data.initial_state import ETH, PRICE_UNIT, USDC
from policies.records.format import RecordedMarket


def backtest_of(
    accounts: Sequence[tuple[int, int]],
    prices: Sequence[tuple[int, int]],
    policy: str,
    bond_eth: float,
    finality_s: int = FINALITY_S,
) -> Score:
    """Return a policy's score on given accounts and prices.

    Args:
        accounts: (collateral in µUSD, position in 10**-18 ETH), opened at the first price.
        prices: (time in ms, price of ether in 10**-8 USD) of every tick.
        policy: its name with its settings, such as closer@bid_share_ppm=100000.
        bond_eth: each keeper's bond.
        finality_s: how long a lock lasts.
    """
    holdings = []
    for number, (collateral, size) in enumerate(accounts):
        account = number.to_bytes(32, "big")
        holdings.append(AccountHolding(account, USDC, COLLATERAL, collateral))
        holdings.append(AccountHolding(account, ETH, PERP, size))
    ticks = (RecordedMarket(at_ms, ((ETH, price), (USDC, PRICE_UNIT))) for at_ms, price in prices)
    settings = Settings(bond=bond_value(bond_eth), finality_s=finality_s)
    with TemporaryDirectory() as folder:
        record = Path(folder, "crash.fkrec")
        write_ticks(ticks, record, HoldingsFile("traders", holdings), {"seed": 1})
        return policies.run(record, policy, settings=settings, in_process=True).scores[0][0]
