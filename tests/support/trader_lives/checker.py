"""Judge what the client says by the chains and the member. It uses no arithmetic of the client.

Truth      `show`, a preview and `protect` agree with the member's health, or name what is unknown
           (watcher.py), and the owner is told of a position that it would not expect
Safety     `completed` implies the effect, no healthy position is reduced, no order is sent that its
           credit cannot cover, and a reached trigger closes its own position once (stops.py)
Recovery   deposits and closes work without keepers, and the life ends in cash
Advice     every request ends in its effect, or in a stated reason
Sum        the history and its file add up to the wallet, and its borrowing fee is the ledger's
Offer      each offered amount is accepted (offers.py), and a preview's fee is the charged one
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from fractions import Fraction
from typing import Any
from unittest.mock import patch

from keeper.chain.evm.codec import to_hex
from keeper.common.abi import word
from keeper.common.hashing import keccak
from keeper.common.units import PPM, ChainId, symbol
from keeper.contracts import encode_call
from keeper.contracts.records.events import GIVEN_TOPIC, signed
from keeper.contracts.records.ledger import LossLedger
from keeper.contracts.records.perps import (
    FILLED_TOPIC,
    ORDERED_TOPIC,
    POSITION_TOPIC,
    REALISED_TOPIC,
)
from keeper.contracts.records.vault import WITHDRAW_REQUESTED_TOPIC
from keeper.devnet.results import EXECUTED_TOPIC
from keeper.snapshot.clearing.pools import pool_credit
from keeper.snapshot.clearing.pools.borrowing import PoolUse, charge_borrowing
from keeper.snapshot.decisions import Context
from tests.support.faults import clock
from tests.support.trader_lives.owner import Attempt, Owner
from tests.support.trader_lives.world import MARKET, SECOND_MARKET, VENUES, World
from tests.support.virtual_devnet.planned import DECIMALS

HEALTH_TOLERANCE = 0.01
SUM_TOLERANCE_UUSD = PPM
FEE_TOLERANCE_UUSD = 100
PRICE_TOLERANCE = 0.002
"""Of the WETH that has paid or was paid: the client values it at a feed's price of that time."""
PAYMENT_S = range(0, 61, 4)
"""The ages that a payment's price can have when it is mined: a feed's delay, views and a block."""
UNKNOWN_KEYS = ("unknown", "cover_unknown", "keepers_health_unknown", "unread_chains")
_CENTS = {"USDC": 10**4, "WETH": 10**13}
"""The budget of a `protect` that is only asked for its verdict. Such a deposit is no change."""
_NO_EXCUSE = re.compile("stop loss|take profit|the stops|To restore|account owes|have stopped")
"""Such a warning does not excuse a wrong health."""
_TRANSFER = keccak(b"Transfer(address,address,uint256)")


@dataclass
class LifeOutcome:
    """The result of one life. A violation is "Property: evidence"."""

    seed: int
    violations: list[str] = field(default_factory=list)
    events: list[str] = field(default_factory=list)
    healths: int = 0
    """The comparisons of a health with the member's."""
    health_error: float = 0
    """The largest relative difference among them."""
    requests: int = 0
    trigger_fills: int = 0
    offer_rounds: int = 0
    offers: int = 0
    """The offered amounts that were sent back."""
    fees: int = 0
    """The previews whose fee was compared with the charged one."""
    cpu_s: float = 0


class Checker:
    """Follows one owner's account."""

    def __init__(self, world: World, owner: Owner, outcome: LifeOutcome) -> None:
        self._world, self._owner, self.outcome = world, owner, outcome
        self._began = clock.now()
        self._fees: dict[tuple[ChainId, int], int] = {}
        """(venue, time of a collection) → µUSD. A view can be derived more than once."""
        self.minted = Counter[tuple[ChainId, str]]()

    def note(self, text: str) -> None:
        """Record an event."""
        self.outcome.events.append(f"{(clock.now() - self._began) / 60:8.1f} min  {text}")

    def require(self, holds: object, broken: str, evidence: str) -> None:
        """Record a violation of a property unless something holds."""
        if not holds:
            self.outcome.violations.append(f"{broken}: {evidence}")
            self.note(f"VIOLATION of {broken}: {evidence}")

    # ------------------------------------------------------------------ the world and the member

    @contextmanager
    def watching_fees(self) -> Iterator[None]:
        """Record the borrowing fees that the member books."""

        def charged(context: Context, old: LossLedger, uses: Mapping[ChainId, PoolUse]) -> Any:
            new = charge_borrowing(context, old, uses)
            for venue in VENUES:
                key = venue, self._contract(venue, "Perps"), self._owner.account
                if fee := new.settled.get(key, 0) - old.settled.get(key, 0):
                    self._fees[venue, new.borrowing[venue].since] = fee
            return new

        with patch.object(pool_credit, "charge_borrowing", charged):
            yield

    @property
    def borrowing_fees(self) -> int:
        """The µUSD that the member has booked."""
        return sum(self._fees.values())

    def _contract(self, chain: ChainId, name: str) -> bytes:
        return self._world.spec.chain(chain).contract(name) or b""

    def position(self, venue: ChainId, market: str = MARKET) -> int:
        """Return the signed size at a venue."""
        chain, arguments = self._world.chains[venue], (self._owner.account, symbol(market))
        return chain.read_signed(
            self._contract(venue, "Perps"), "position(bytes32,bytes32)", *arguments
        )

    def positions(self) -> dict[ChainId, int]:
        """Return the open positions in ether."""
        return {venue: size for venue in VENUES if (size := self.position(venue))}

    def sizes(self) -> dict[tuple[ChainId, str], int]:
        """Return the open positions in all markets."""
        markets = (MARKET, SECOND_MARKET)[: 1 + self._world.setting.has_second_market]
        places = ((venue, market) for venue in VENUES for market in markets)
        return {place: size for place in places if (size := self.position(*place))}

    def lost_fees(self) -> int:
        """Return the µUSD that the account has paid for cancelled orders."""
        lost = 0
        for venue in VENUES:
            chain, total, paid = self._world.chains[venue], 0, Counter[str]()
            for log in chain.events(self._contract(venue, "Perps"), None, self._owner.account):
                event, data = log["topics"][0], bytes.fromhex(log["data"][2:])
                if event == to_hex(REALISED_TOPIC):
                    paid[log["transactionHash"]] += total - signed(data, 0)
                    total = signed(data, 0)
                elif event == to_hex(FILLED_TOPIC):
                    fee = paid.pop(log["transactionHash"], 0)
                    lost += 0 if signed(data, 2) else fee
        return lost

    def funding(self, sizes: Mapping[ChainId, int]) -> int:
        """Return the µUSD of funding that positions would have paid since their markets began."""
        return sum(size * self._funding_index(venue) // 10**12 for venue, size in sizes.items())

    def _funding_index(self, venue: ChainId) -> int:
        """The index grows in empty blocks too, which `read_signed` does not see."""
        data = encode_call("Perps", "funding_index", symbol(MARKET))
        call = {"to": to_hex(self._contract(venue, "Perps")), "data": to_hex(data)}
        answer = self._world.chains[venue].call("eth_call", call, "latest")
        return signed(bytes.fromhex(answer[2:]), 0)

    def liquidations(self) -> int:
        """Return how many awards against the account were executed."""
        topics = EXECUTED_TOPIC, None, self._owner.account
        chains = self._world.chains
        return sum(len(chains[at].events(self._contract(at, "Awards"), *topics)) for at in VENUES)

    def orders(self) -> int:
        """Return how many orders the account has placed."""
        chains, topics = self._world.chains, (ORDERED_TOPIC, self._owner.account)
        return sum(len(chains[at].events(self._contract(at, "Perps"), *topics)) for at in VENUES)

    def has_order(self) -> bool:
        """Return whether an order waits for its price."""
        chains, account = self._world.chains, self._owner.account
        return any(
            chains[venue].read_signed(self._contract(venue, "Perps"), "waiting(bytes32)", account)
            for venue in VENUES
        )

    def balance(self, chain: ChainId, token: str) -> int:
        """Return the account's tokens in a vault."""
        vault, arguments = self._contract(chain, "Vault"), (self._owner.account, self._token(token))
        return self._world.chains[chain].read_signed(
            vault, "balance_of(bytes32,address)", *arguments
        )

    def wallet(self, chain: ChainId, token: str) -> int:
        """Return the owner's own tokens."""
        node = self._world.chains[chain]
        return node.read_signed(self._token(token), "balanceOf(address)", self._owner.address)

    def withdrawn(self, chain: ChainId, token: str) -> int:
        """Return all tokens that a vault has sent to the owner."""
        words = (word(self._contract(chain, "Vault")), word(self._owner.address))
        logs = self._world.chains[chain].events(self._token(token), _TRANSFER, *words)
        return sum(int(log["data"], 16) for log in logs)

    def _token(self, name: str) -> bytes:
        return self._world.tokens[name]

    def places(self) -> list[tuple[ChainId, str]]:
        """Return every chain with every token."""
        return [(chain, token) for chain in self._world.chains for token in DECIMALS]

    def changes(self, *, unfinal: bool = False) -> int:
        """Return how many deposits, withdrawals and trades the account has had."""
        count, account = 0, self._owner.account
        for chain in self._world.chains.values():
            first, vault = (chain.final_block + 1) * unfinal, self._contract(chain.id, "Vault")
            for name, token in self._world.tokens.items():
                logs = chain.events(token, _TRANSFER, word(self._owner.address), first=first)
                count += sum(int(log["data"], 16) > _CENTS[name] for log in logs)
            count += len(chain.events(vault, WITHDRAW_REQUESTED_TOPIC, account, first=first))
            if venue := self._contract(chain.id, "Perps"):
                count += len(chain.events(venue, POSITION_TOPIC, account, first=first))
        return count

    async def sealed(self) -> dict[str, Any]:
        """Return the member's `/account`; it has no legs if the member does not know it."""
        answer = await self._world.ask(f"/account?id={to_hex(self._owner.account)}")
        assert answer is not None, "the member does not answer"
        return {"legs": []} | dict(answer)

    async def health(self) -> float | None:
        """Return the health that the member sees, or None without a position."""
        sealed = await self.sealed()
        has_position = any(leg["kind"] == "perp" and leg["size"] for leg in sealed["legs"])
        return sealed["health_ppm"] / PPM if has_position and "health_ppm" in sealed else None

    async def lent(self, key: str = "yours_uusd") -> dict[ChainId, int]:
        """Return the value of the account's shares in each pool that has some."""
        answer = await self._world.ask(f"/pools?id={to_hex(self._owner.account)}")
        return {pool["chain"]: pool[key] for pool in answer["pools"] if pool.get(key)}

    async def profit(self) -> tuple[int, int]:
        """Return a closed account's profit, and the value of its payments in WETH, in µUSD."""
        legs, account = (await self.sealed())["legs"], self._owner.account
        profit = sum(leg["quote_uusd"] for leg in legs) + sum((await self.lent()).values())
        basis = await self._world.ask(f"/account?id={to_hex(account)}&full=1")
        profit += sum(row.get("omitted_uusd", 0) for row in (basis or {}).get("cut", ()))
        transfers = list(self._transfers())
        in_ether = sum(abs(value) for value, ether_time in transfers if ether_time)
        return profit + sum(value for value, _ in transfers), in_ether

    def price_drift(self) -> int:
        """Return the µUSD by which payments in WETH changed in value while keepers made them.

        No chain shows the price at which keepers decide a payment.
        """
        price_at = self._world.price_at
        return sum(
            int(abs(value) * max(abs(price_at(at - s) / price_at(at) - 1) for s in PAYMENT_S))
            for value, at in self._transfers()
            if at
        )

    def _transfers(self) -> Iterator[tuple[int, float]]:
        """Yield the signed µUSD of each final payment and payout, with its time if it is WETH."""
        account = self._owner.account
        for chain in self._world.chains.values():
            for log in chain.events(self._contract(chain.id, "Vault"), GIVEN_TOPIC):
                data, block = bytes.fromhex(log["data"][2:]), int(log["blockNumber"], 16)
                source, value = data[32:64], int.from_bytes(data[96:])
                sign = (log["topics"][2] == to_hex(account)) - (source == account)
                if not sign or not any(source) or block > chain.final_block:
                    continue
                if data[76:96] == self._token("WETH"):
                    at = chain.time_of(log)
                    yield sign * int(value * self._world.price_at(at) / 10**12), at
                else:
                    yield sign * value, 0

    # ------------------------------------------------------------------ the properties

    def compare_health(self, source: str, health_ppm: int | None, *truths: float) -> None:
        """Require a health within the tolerance of the member's, which may have changed."""
        shown = (health_ppm or 0) / PPM
        nearest = min(max(shown, min(truths)), max(truths))
        error = abs(shown - nearest) / max(abs(nearest), 0.01)
        self.outcome.healths += 1
        self.outcome.health_error = max(self.outcome.health_error, error)
        evidence = f"{source} gives a health of {shown:.3f}, and the member {nearest:.3f}"
        self.require(error <= HEALTH_TOLERANCE, "Truth", evidence)

    def check_show(self, shown: Mapping[str, Any], *truths: float) -> None:
        """Judge `show` for an account whose changes are final."""
        unknown = {key: shown[key] for key in UNKNOWN_KEYS if shown.get(key)}
        conducts = {url.conduct for url in self._world.urls}
        warnings = [text for text in shown["warnings"] if not _NO_EXCUSE.search(text)]
        if conducts == {"honest"} and self._world.member.process:
            self.require(not unknown, "Truth", f"two keepers answer, but show says {unknown}")
        elif unknown or (warnings and conducts - {"honest", "absent"}):
            return
        for key in ("health_ppm", "keepers_health_ppm"):
            self.compare_health(f"show's {key}", shown[key], *truths)

    def check_end(self, attempt: Attempt) -> None:
        """Require that a request has ended, and that one without its effect has a reason."""
        self.outcome.requests += 1
        self.note(str(attempt))
        has_ended = attempt.state in ("completed", "refused", "failed", "refunded")
        is_explained = attempt.state == "completed" or attempt.reason
        self.require(has_ended and is_explained, "Advice", f"no effect and no reason: {attempt}")
        if attempt.preview and attempt.intent and attempt.state == "completed":
            self._check_fee(attempt.preview, [step.result for step in attempt.intent.steps])

    def _check_fee(self, preview: Mapping[str, Any], results: Sequence[Mapping[str, Any]]) -> None:
        """Require the preview's fee of the orders' fills, apart from a change of the price."""
        chain, venue = (
            self._world.chains[preview["chain"]],
            self._contract(preview["chain"], "Perps"),
        )
        numbers = {result.get("number") for result in results}
        logs = chain.events(venue, FILLED_TOPIC, self._owner.account)
        rows = (bytes.fromhex(log["data"][2:]) for log in logs)
        sizes = [signed(row, 2) for row in rows if signed(row, 0) in numbers]
        if sum(sizes) != preview["size"] or len(sizes) != len(results):
            return  # other orders have changed the position since the preview
        call = {
            "to": to_hex(venue),
            "data": to_hex(encode_call("Perps", "market", symbol(preview["market"]))),
        }
        terms = bytes.fromhex(chain.call("eth_call", call, "latest")[2:])
        unit, fee_ppm = 10 ** (signed(terms, 3) + 2), signed(terms, 6)
        price_e8 = preview["expected_price_e8"] or preview["price_e8"]
        charged = sum(abs(size) for size in sizes) * price_e8 // unit * fee_ppm // PPM
        charged += len(sizes) * chain.read_signed(venue, "fill_fee()")
        self.outcome.fees += 1
        evidence = f"the preview's fee is {preview['fees_uusd']} µUSD, and the venue's {charged}"
        self.require(abs(charged - preview["fees_uusd"]) <= FEE_TOLERANCE_UUSD, "Offer", evidence)

    def check_effect(self, attempt: Attempt, has_effect: object) -> None:
        """Judge a request that has returned."""
        self.check_end(attempt)
        is_true = has_effect or attempt.state != "completed"
        self.require(is_true, "Safety", f"the effect does not exist: {attempt}")

    def check_amount(
        self, name: str, shown: int | None, truth: int, in_ether: int, drift: int = 0
    ) -> None:
        """Require a dollar figure within a dollar, a feed's error for WETH, and a stated drift."""
        is_near = shown is not None and (
            abs(shown - truth) <= SUM_TOLERANCE_UUSD + PRICE_TOLERANCE * in_ether + drift
        )
        figure = "unknown" if shown is None else f"${shown / PPM:,.2f}"
        self.require(is_near, "Sum", f"{name} is {figure}, and truly ${truth / PPM:,.2f}")

    def check_movements(self, history: Mapping[str, Any]) -> None:
        """Require that the movements give each vault's balance and each wallet's change."""
        for chain, token in self.places():
            rows = [
                row
                for row in history["movements"]
                if (row["chain"], row["token"]) == (chain, token)
            ]
            own = sum(row["amount"] for row in rows if row["kind"] in ("deposit", "withdrawal"))
            listed = sum(row["amount"] for row in rows), own
            true = self.balance(chain, token), self.minted[chain, token] - self.wallet(chain, token)
            evidence = f"the movements of {token} on chain {chain} give {listed}, not {true}"
            self.require(listed == true, "Sum", evidence)

    def check_file(self, rows: Sequence[Mapping[str, str]], *, has_lent: bool) -> int:
        """Require that the CSV file gives each wallet's change, and names each payment.

        Returns:
            The µUSD of the file's profit.
        """

        def total(column: str, chosen: Iterable[Mapping[str, str]], decimals: int = 6) -> int:
            return sum(int(Fraction(row.get(column) or 0) * 10**decimals) for row in chosen)

        for chain, token in self.places():
            own = (row for row in rows if (row["chain"], row.get("token")) == (str(chain), token))
            listed = total("wallet_change", own, DECIMALS[token])
            true = self.wallet(chain, token) - self.minted[chain, token]
            evidence = f"the file changes the {token} on chain {chain} by {listed}, not {true}"
            self.require(listed == true, "Sum", evidence)
        for row in rows:
            if row["kind"] in ("payment", "payout"):
                is_named = row["note"] and (has_lent or "loan" not in row["note"])
                self.require(is_named, "Sum", f"the file does not name what this was for: {row}")
                self.note(f"{row['kind']} of {row['balance_change']} {row['token']}: {row['note']}")
        return total("realised_usd", rows) - total("fee_usd", rows)


def shown_profit(shown: Mapping[str, Any], history: Mapping[str, Any]) -> int | None:
    """Return the account's profit as its owner reads it, also from a client without that key."""
    if "total_profit_uusd" in shown:
        total: int | None = shown["total_profit_uusd"]
        return total
    closed = sum((row["realised_uusd"] or 0) - (row["fee_uusd"] or 0) for row in history["entries"])
    # The entries have the fee of each opening already.
    return int(
        closed + sum(row["net_profit_uusd"] + row["fees_uusd"] // 2 for row in shown["positions"])
    )
