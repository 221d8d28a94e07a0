"""The Binance reader against five isolated positions that a user recorded on 24 October 2024."""

import json
from decimal import Decimal

import pytest

from keeper.devnet.exchanges.ledger import API_KEY, CoinListing
from keeper.venues.exchanges import open_exchange
from tests.support.exchanges.binance import StandInBinance
from tests.support.guard.pairs import wire_to
from tests.support.shared_data import shared_path


@pytest.mark.slow
async def test_liquidation_prices_agree_with_the_recorded_ones(autojump_clock):
    recorded = json.loads(shared_path("cases/hedger/binance_positions.json").read_text())
    binance, positions = StandInBinance(), []
    for row in recorded:
        mark, step = Decimal(row["mark"]), Decimal("0.001")
        binance.listings[row["coin"]] = CoinListing(mark, step, step, row["brackets"])
        positions.append({
            "symbol": f"{row['coin']}USDT", "positionSide": "BOTH", "positionAmt": row["size"],
            "markPrice": row["mark"], "liquidationPrice": row["liquidation"],
            "isolatedMargin": row["margin"], "isolatedWallet": row["wallet"],
            "unRealizedProfit": str(Decimal(row["margin"]) - Decimal(row["wallet"])),
        })  # fmt: skip
    binance.intercept = lambda request: (200, {}, positions) if "Risk" in request.path else None
    *accounts, _ = await open_exchange(
        "it", "binance", API_KEY, transport=wire_to(binance)
    ).accounts()
    for account, row in zip(accounts, recorded, strict=True):
        assert not account.mismatch
        price = account.liquidation_price(account.holdings[0])
        assert float(price) == pytest.approx(float(row["liquidation"]), rel=1e-6)
