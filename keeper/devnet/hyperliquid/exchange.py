"""The simulated Hyperliquid API: info requests, signed actions, nonces, rounding and rate limits.

The first dex has an empty name.
"""

import re
import time
from collections import defaultdict, deque
from collections.abc import Callable, Mapping
from decimal import ROUND_DOWN, Decimal
from typing import Any

from keeper.common.crypto import ecdsa
from keeper.devnet.exchanges.book import StandInBooks
from keeper.devnet.hyperliquid.ledger import ZERO, ExchangeAccount, ExchangeLedger, format_number
from keeper.venues.hyperliquid import signing
from keeper.venues.hyperliquid.markets import dex_of

DAY_MS = 86_400_000
USDC_ID = "0x6d1e7cde53ba9467b783cb7c530ce054"
_WEIGHT_2 = ("clearinghouseState", "spotClearinghouseState", "orderStatus", "allMids", "l2Book")
_CANONICAL_NUMBER = re.compile(r"(0|[1-9]\d*)(\.\d*[1-9])?")
_SPOT_PAIR, _SPOT_ASSET = "@0", 10_000
"""The only spot market, UETH against USDC. It has the mark price and the lot of ETH."""
_DEFAULT = {"type": "default"}


class ActionRefusal(Exception):
    """An action is answered with the status "err"."""


class StandInExchange(ExchangeLedger, StandInBooks):
    """The venue behind one IP address. It verifies signatures as the testnet does.

    Tests and scenarios can set `fill_fraction` for partial fills, `slippage`, and `halted` to
    refuse all orders. `executed` lists the actions that had an effect, and `limited` counts the
    requests that exceeded the rate limit.
    """

    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        super().__init__(clock)
        self.agents: dict[str, tuple[str, str, int]] = {}
        """By address: (owner, name, end of the approval)."""
        self.fill_fraction, self.halted = Decimal(1), False
        self.executed: list[Mapping[str, Any]] = []
        self.limited = 0
        self._nonces: dict[str, list[int]] = defaultdict(list)
        self._weights: deque[tuple[int, int]] = deque()

    def handle(self, path: str, body: Any) -> tuple[int, Any]:
        """Return (HTTP status, JSON) for a request."""
        if self.down:
            return 503, "Service Unavailable"
        try:
            kind = body["type"] if path == "/info" else ""
            # Hyperliquid allows each IP address a total request weight of 1,200 per minute.
            weight = 1 if not kind else 2 if kind in _WEIGHT_2 else 60 if kind == "userRole" else 20
            while self._weights and self._weights[0][0] <= self.now_ms - 60_000:
                self._weights.popleft()
            if sum(spent for _, spent in self._weights) + weight > 1_200:
                self.limited += 1
                return 429, None
            self._weights.append((self.now_ms, weight))
            return 200, self._info(body) if kind else {"status": "ok", "response": self._act(body)}
        except ActionRefusal as refusal:
            return 200, {"status": "err", "response": str(refusal)}
        except LookupError, TypeError, ValueError, ArithmeticError:
            return 422, "Failed to deserialize the JSON body into the target type"

    def _coins(self, dex: str) -> list[str]:
        return [coin for coin in self.markets if dex_of(coin) == dex]

    def _meta(self, dex: str) -> dict[str, Any]:
        universe = [
            {
                "name": coin,
                "szDecimals": self.markets[coin].size_decimals,
                "maxLeverage": self.markets[coin].max_leverage,
                "marginTableId": self.markets[coin].max_leverage,
            }
            for coin in self._coins(dex)
        ]
        return {"universe": universe, "marginTables": [], "collateralToken": 0}

    def _info(self, body: Mapping[str, Any]) -> Any:
        user, dex = body.get("user", "").lower(), body.get("dex", "")
        trader = self.traders.get(user, ExchangeAccount())
        marks = {coin: format_number(self.markets[coin].mark) for coin in self._coins(dex)}
        usdc = {"name": "USDC", "szDecimals": 8, "weiDecimals": 8, "index": 0, "tokenId": USDC_ID}
        ether, ether_mark = self.markets["ETH"], format_number(self.markets["ETH"].mark)
        ueth = {"name": "UETH", "szDecimals": ether.size_decimals, "weiDecimals": 9, "index": 1}
        spot_meta = {
            "tokens": [usdc | {"isCanonical": True}, ueth | {"tokenId": "0x" + "01" * 16}],
            "universe": [{"name": _SPOT_PAIR, "tokens": [1, 0], "index": 0}],
        }
        answers: dict[str, Callable[[], Any]] = {
            "meta": lambda: self._meta(dex),
            "allPerpMetas": lambda: [self._meta(name) for name in self.dexes],
            "metaAndAssetCtxs": lambda: [
                self._meta(dex),
                [
                    dict.fromkeys(("markPx", "midPx", "oraclePx"), mark)
                    | {"funding": format_number(self.markets[coin].funding)}
                    for coin, mark in marks.items()
                ],
            ],
            "perpDexs": lambda: [{"name": name} if name else None for name in self.dexes],
            "spotMeta": lambda: spot_meta,
            "spotMetaAndAssetCtxs": lambda: [
                spot_meta,
                [{"coin": _SPOT_PAIR, "markPx": ether_mark}],
            ],
            "allMids": lambda: marks | ({} if dex else {_SPOT_PAIR: ether_mark}),
            "clearinghouseState": lambda: self.state(user, dex),
            "spotClearinghouseState": lambda: self.spot_state(user),
            "userAbstraction": lambda: trader.mode,
            "userRole": lambda: self._role(user),
            "vaultDetails": lambda: {"leader": self.traders[body["vaultAddress"].lower()].master},
            "subAccounts": lambda: (
                [
                    {"name": account.name, "subAccountUser": address, "master": user}
                    for address, account in self.traders.items()
                    if account.master == user and not account.is_vault
                ]
                or None
            ),
            "extraAgents": lambda: [
                {"name": name, "address": address, "validUntil": until}
                for address, (owner, name, until) in self.agents.items()
                if owner == user
            ],
            "orderStatus": lambda: trader.orders.get(body["oid"], {"status": "unknownOid"}),
            "l2Book": lambda: self._book(body["coin"]),
            "frontendOpenOrders": lambda: [
                row for row in trader.resting if dex_of(row["coin"]) == dex
            ],
            "userFillsByTime": lambda: [
                row for row in trader.fills if row["time"] >= body["startTime"]
            ][:2_000],
            "userNonFundingLedgerUpdates": lambda: [
                row for row in trader.updates if row["time"] >= body["startTime"]
            ],
        }
        return answers[body["type"]]()

    def _book(self, coin: str) -> dict[str, Any]:
        """Return the best 20 levels of bids and of asks."""
        mark = self.markets["ETH" if coin == _SPOT_PAIR else coin].mark
        levels = [
            [
                {"px": format_number(price), "sz": format_number(size), "n": 1}
                for price, size in self.levels(mark, buy=buy)[:20]
            ]
            for buy in (False, True)
        ]
        return {"coin": coin, "time": self.now_ms, "levels": levels}

    def _role(self, user: str) -> dict[str, Any]:
        if user in self.agents:
            return {"role": "agent", "data": {"user": self.agents[user][0]}}
        if user in self.traders and self.traders[user].is_vault:
            return {"role": "vault"}
        if user in self.traders and self.traders[user].master:
            return {"role": "subAccount", "data": {"master": self.traders[user].master}}
        return {"role": "user" if user in self.traders else "missing"}

    def _authorize(self, body: Mapping[str, Any]) -> str:
        """Check signature, nonce, expiry and the address's limit; return the acting address."""
        action, nonce, signature = body["action"], body["nonce"], body["signature"]
        vault, expires = body.get("vaultAddress"), body.get("expiresAfter")
        by_owner = action["type"] in signing.USER_ACTIONS
        if by_owner:
            if action["hyperliquidChain"] != "Testnet" or nonce != action.get(
                "nonce", action.get("time")
            ):
                raise ActionRefusal(
                    "Mainnet and testnet require different signature, or nonce mismatch."
                )
            digest = signing.user_digest({"agentName": "", **action})
        else:
            digest = signing.agent_digest(action, nonce, vault, expires, mainnet=False)
        raw = b"".join(int(signature[part], 16).to_bytes(32, "big") for part in "rs")
        user = signer = "0x" + (ecdsa.signer_of(digest, raw + bytes([signature["v"]])) or b"").hex()
        if not by_owner and signer in self.agents and self.agents[signer][2] > self.now_ms:
            user = self.agents[signer][0]
        if user not in self.traders:
            raise ActionRefusal(f"User or API Wallet {signer} does not exist.")
        if vault and self.traders.get(vault.lower(), ExchangeAccount()).master != user:
            raise ActionRefusal(f"Vault not registered: {vault}")
        seen = self._nonces[signer]
        if nonce in seen or (len(seen) >= 100 and nonce < seen[0]):
            raise ActionRefusal(f"Invalid nonce: duplicate nonce {nonce}")
        if not self.now_ms - 2 * DAY_MS < nonce < self.now_ms + DAY_MS:
            raise ActionRefusal(f"Invalid nonce: {nonce} is too far from the current time")
        if expires is not None and expires < self.now_ms:
            raise ActionRefusal("Action already expired")
        user = vault.lower() if vault else user
        trader = self.traders[user]
        if (
            trader.actions >= 10_000 + trader.volume
            and self.now_ms < trader.last_action_ms + 10_000
        ):
            raise ActionRefusal("Too many cumulative requests sent for cumulative volume traded.")
        trader.actions, trader.last_action_ms = trader.actions + 1, self.now_ms
        self._nonces[signer] = sorted([*seen, nonce])[-100:]
        return str(user)

    def _coin(self, asset: int) -> str:
        """Return the market of an asset id: 100,000 + 10,000 · dex + index, or only the index."""
        dex, index = divmod(asset - 100_000, 10_000) if asset >= 100_000 else (0, asset)
        return self._coins(self.dexes[dex])[index]

    def _act(self, body: Mapping[str, Any]) -> Any:
        action = body["action"]
        if action["type"] not in (
            "order",
            "updateIsolatedMargin",
            "sendAsset",
            "withdraw3",
            "approveAgent",
        ):
            raise ActionRefusal(f"The stand-in does not implement {action['type']}.")
        user = self._authorize(body)
        trader = self.traders[user]
        match action["type"]:
            case "order":
                statuses = [self._order(user, order) for order in action["orders"]]
                self.executed += [action] if any("filled" in status for status in statuses) else []
                return {"type": "order", "data": {"statuses": statuses}}
            case "updateIsolatedMargin":
                coin, amount = self._coin(action["asset"]), Decimal(action["ntli"]).scaleb(-6)
                position = trader.positions.get(coin)
                if position is None or position.margin is None:
                    raise ActionRefusal("Cannot update margin for empty position.")
                self._debit(trader, dex_of(coin), amount)
                position.margin += amount
            case "sendAsset":
                if action["token"] != f"USDC:{USDC_ID}":
                    raise ActionRefusal("Unknown token.")
                amount, to = Decimal(action["amount"]), action["destination"].lower()
                self._debit(trader, action["sourceDex"], amount)
                # A pool is the balance that backs a dex: its own, or the shared spot balance.
                self.traders[to].cash[self.pool(self.traders[to], action["destinationDex"])] += (
                    amount
                )
                fields = {
                    key: action[key] for key in ("sourceDex", "destinationDex", "amount", "nonce")
                }
                self.record(
                    {"type": "send", "user": user, "destination": to, "token": "USDC", **fields},
                    user,
                    to,
                )
            case "withdraw3":
                amount = Decimal(action["amount"])
                self._debit(trader, "", amount)
                self.record(
                    {
                        "type": "withdraw",
                        "usdc": format_number(amount - 1),
                        "nonce": action["time"],
                        "fee": "1.0",
                    },
                    user,
                )
            case _:
                name, _, until = (action.get("agentName") or "").partition(" valid_until ")
                end = int(until or self.now_ms + 90 * DAY_MS)
                if end > self.now_ms + 180 * DAY_MS:
                    raise ActionRefusal("An approval lasts at most 180 days.")
                self.agents = {
                    address: row for address, row in self.agents.items() if row[:2] != (user, name)
                }
                self.agents[action["agentAddress"].lower()] = user, name, end
        self.executed.append(action)
        return _DEFAULT

    def _debit(self, trader: ExchangeAccount, dex: str, amount: Decimal) -> None:
        pool = self.pool(trader, dex)
        if amount > self.withdrawable(trader, pool):
            raise ActionRefusal("Insufficient balance for token transfer.")
        trader.cash[pool] -= amount

    def _order(self, user: str, order: Mapping[str, Any]) -> dict[str, Any]:
        """Fill an order. Its keys: a asset, b is buy, p price, s size, r reduce only, c id."""
        spot, trader = order["a"] == _SPOT_ASSET, self.traders[user]
        coin = "ETH" if spot else self._coin(order["a"])
        market, size, limit = self.markets[coin], Decimal(order["s"]), Decimal(order["p"])
        side, lot = 1 if order["b"] else -1, Decimal(1).scaleb(-market.size_decimals)
        closable = (
            max(-side * trader.positions[coin].size, ZERO) if coin in trader.positions else ZERO
        )
        wanted = min(size, closable) if order["r"] else size
        filled, price = self.match(market.mark, wanted, limit, buy=order["b"])
        filled = (filled * self.fill_fraction).quantize(lot, ROUND_DOWN)
        valid_price = limit % 1 == 0 or (
            len(limit.as_tuple().digits) <= 5 and limit * 10 ** (8 if spot else 6) * lot % 1 == 0
        )
        checks = (
            (
                not spot or (not order["b"] and not order["r"] and size <= trader.ether),
                "insufficientSpotBalanceRejected",
                "Insufficient spot balance.",
            ),
            (
                _CANONICAL_NUMBER.fullmatch(order["s"]) and size and size % lot == 0,
                "rejected",
                "Order has invalid size.",
            ),
            (
                _CANONICAL_NUMBER.fullmatch(order["p"]) and valid_price,
                "tickRejected",
                "Price must be divisible by tick size.",
            ),
            (
                size * limit >= 10 or (size == closable and not spot),
                "minTradeNtlRejected",
                "Order must have minimum value of $10.",
            ),
            (
                closable or not order["r"],
                "reduceOnlyRejected",
                "Reduce only order would increase position.",
            ),
            (
                filled and not self.halted,
                "iocCancelRejected",
                "Order could not immediately match against any resting orders.",
            ),
        )
        status, error = next((row[1:] for row in checks if not row[0]), ("filled", ""))
        oid = trader.actions
        row = {
            "coin": coin,
            "side": "B" if order["b"] else "A",
            "oid": oid,
            "origSz": format_number(size),
        }
        row["sz"] = format_number(size if error else size - filled)
        entry = {"order": row, "status": status, "statusTimestamp": self.now_ms}
        trader.orders[order.get("c", oid)] = {"status": "order", "order": entry}
        if error:
            return {"error": f"{error} asset={order['a']}"}
        if spot:
            trader.ether -= filled
            trader.cash["spot"] += filled * price
            self._record_fill(user, _SPOT_PAIR, -filled, price, cloid=order.get("c"))
        else:
            self.trade(user, coin, side * filled, price, cloid=order.get("c"))
        return {
            "filled": {"totalSz": format_number(filled), "avgPx": format_number(price), "oid": oid}
        }
