"""Read the margin accounts of an address on Lighter. This needs no key.

The formats are those of the sample answers in ccxt 4.5.98.
"""

from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any

import trio
from eth_utils.address import to_checksum_address

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.text import printable
from keeper.common.timing.clock import CLOCK
from keeper.venues.exchanges.client import parsing
from keeper.venues.margin_account import ZERO, MarginAccount, MarginHolding, decimal_of
from keeper.venues.public_api import PublicApi
from keeper.venues.underlyings import traded_asset

MAINNET_URL = "https://mainnet.zklighter.elliot.ai"
READ_ONLY = "the guard only reads Lighter; add margin or reduce the position yourself"
RATES_S = 3
"""How long a reading waits for the markets' maintenance rates."""
_OK, _NO_ACCOUNT, _ISOLATED = 200, 21_100, 1


class LighterReader:
    """Reads addresses. It keeps the markets' maintenance rates until it meets a new market."""

    def __init__(self, venue: str, url: str = "", clock: Callable[[], float] = CLOCK.unix) -> None:
        self._venue, self._api = venue, PublicApi(venue, url or MAINNET_URL, clock)
        self._rates: dict[int, Decimal] = {}

    async def _get(self, path: str, **query: str) -> Any:
        response = await self._api.get(f"/api/v1/{path}", may_be_cached=path != "account", **query)
        answer = response.json()
        if answer.get("code") not in (_OK, _NO_ACCOUNT):
            detail = printable(f"HTTP {response.status}: {answer.get('message')}"[:200])
            raise RemoteFault(response.origin, Reason.ENDPOINT_DOWN, detail)
        return answer

    async def _read_rates(self) -> str:
        """Return a caveat if that fails. A position then follows the venue's liquidation price."""
        try:
            with parsing(self._venue), trio.fail_after(RATES_S):
                self._rates |= {
                    market["market_id"]: decimal_of(market["maintenance_margin_fraction"]) / 10_000
                    for market in (await self._get("orderBookDetails"))["order_book_details"]
                }
        except (RemoteFault, trio.TooSlowError) as fault:
            return f"the maintenance rates are unknown: {str(fault) or 'no answer in time'}"
        return ""

    async def accounts(self, owner: bytes) -> list[MarginAccount]:
        """Return the cross accounts, even empty ones, and the isolated positions.

        The names in a sub-account begin with its index and a colon.

        Raises:
            RemoteFault: the venue cannot be read.
        """
        with parsing(self._venue):
            answer = await self._get("account", by="l1_address", value=to_checksum_address(owner))
            rows = [] if answer["code"] == _NO_ACCOUNT else answer["accounts"]
            held = [
                [each for each in row["positions"] if decimal_of(each["position"])] for row in rows
            ]
            caveat = ""
            if any(each["market_id"] not in self._rates for part in held for each in part):
                caveat = await self._read_rates()
            accounts = []
            for row, positions in zip(rows, held, strict=True):
                prefix, cross = f"{int(row['index'])}:" if row["account_type"] else "", []
                for position in positions:
                    holding = self._holding(position)
                    if position["margin_mode"] != _ISOLATED:
                        cross.append(holding)
                        continue
                    equity = sum(
                        decimal_of(position[key]) for key in ("allocated_margin", "unrealized_pnl")
                    )
                    name = prefix + holding.symbol
                    accounts.append(
                        MarginAccount(self._venue, name, (holding,), ZERO + equity, isolated=True)
                    )
                if not cross and decimal_of(row.get("cross_maintenance_margin_requirement") or 0):
                    raise ValueError("the totals show a position that the list lacks")
                equity = decimal_of(row["cross_asset_value"])
                accounts.append(MarginAccount(self._venue, f"{prefix}cross", tuple(cross), equity))
            return [account.reconciled().with_caveats(caveat) for account in accounts]

    def _holding(self, position: Mapping[str, Any]) -> MarginHolding:
        symbol = printable(position["symbol"])
        underlying, multiple = traded_asset(symbol)
        size = abs(decimal_of(position["position"])) * multiple
        return MarginHolding(
            symbol, underlying, size * int(position["sign"]),
            abs(decimal_of(position["position_value"])) / size,
            tiers=((self._rates.get(position["market_id"], ZERO), ZERO),),
            reported=decimal_of(position["liquidation_price"]) / multiple,
        )  # fmt: skip
