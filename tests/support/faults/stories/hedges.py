"""Longs on exchanges hedge a short on Hyperliquid, and one side is endangered."""

import io
import json
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager
from dataclasses import replace
from decimal import Decimal
from fnmatch import fnmatch
from functools import partial
from unittest.mock import patch

import trio
from eth_account import Account
from eth_account.messages import encode_typed_data

from keeper.devnet.chains import free_port
from keeper.devnet.exchanges.ledger import API_KEY, KEY_FILE, CoinListing, StandInAccount
from keeper.devnet.exchanges.okx import StandInOkx
from keeper.devnet.hyperliquid.exchange import StandInExchange
from keeper.settings import config, keys
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address
from tests.support.exchanges.binance import StandInBinance
from tests.support.exchanges.bybit import StandInBybit
from tests.support.faults import clock
from tests.support.faults.alerted import AlertedFault
from tests.support.faults.catalog import Event, Fault
from tests.support.faults.lasting import LastingFault
from tests.support.faults.machine import RESTART_S
from tests.support.faults.services import Service
from tests.support.faults.story import Story, Truth, invoke
from tests.support.faults.transport import HttpReply, HttpRequest, json_reply
from tests.support.faults.world import World

TRADER = Account.from_key("0x" + "11" * 32)
OWNER = TRADER.address.lower()
SIZE, PRICE, BAND = 50, 2_000, 500
REDUCE_BELOW, MOST_NEEDED = 0.03, 0.145
"""The distances below which the guard must reduce, and up to which it may in the widest swing."""
DAILY_LIMIT, DESTINATION = 200, "0x" + "33" * 20
"""The dollars of profit that may leave each venue, and the address that may receive them."""
_OWN_LIMITS = {
    "binance": {name: f"/{name}/" for name in ("fapi", "papi", "sapi", "api")},
    "bybit": {"precheck": "/v5/order/pre-check"},
    "okx": {
        "cancel": "/api/v5/trade/cancel-order",
        "precheck": "/api/v5/trade/order-precheck",
        "markets": "/api/v5/account/instruments",
    },
}
"""Paths with a rate limit of their own. On Bybit and OKX, every endpoint has one."""


def _kind_at_hyperliquid(request: HttpRequest) -> str:
    body = json.loads(request.body)
    return str(body.get("type") or body["action"]["type"])


def serve_exchange(world: World, account: StandInAccount, name: str) -> str:
    """Offer an exchange to the keeper, and return its URL. Each of `_OWN_LIMITS` is a service."""

    def handle(request: HttpRequest) -> HttpReply:
        target, headers = f"{request.path}?{request.query}", dict(request.headers)
        status, fields, answer = account.handle(request.method, target, headers, request.body)
        reply = json_reply(answer, status)
        return replace(reply, headers=(*reply.headers, *fields.items()))

    if account.kind not in _OWN_LIMITS:
        return world.add_service(Service(name, handle))
    names = {path: f"{name}-{part}" for part, path in _OWN_LIMITS[account.kind].items()}
    ports = {}
    for path, service in (names | {"/": name}).items():
        ports[path] = free_port()
        world.add_service(Service(service, handle), ports[path])
    services = world.network.services
    services[port := free_port()] = lambda request: next(
        services[ports[path]] for path in ports if request.path.startswith(path)
    )(request)
    return f"http://127.0.0.1:{port}"


def _move_profit(venue: str, loser: str) -> str:
    return (
        f"[exchanges.{venue}.move_profit]\ndaily_limit = {DAILY_LIMIT}\n"
        f'destinations = {{ {loser} = "{DESTINATION}" }}'
    )


async def create_home(world: World, *accounts: StandInAccount) -> None:
    """Create a home that guards accounts at different exchanges."""
    keeper = world.machine
    await keeper.init()
    (keeper.home / "key.toml").write_text(KEY_FILE)
    (keeper.home / "key.toml").chmod(0o600)
    for account in accounts:
        url = serve_exchange(world, account, account.kind)
        keeper.configure(f'[exchanges.{account.kind}]\nurl = "{url}"\napi_key_file = "key.toml"')
        if "withdraw" in account.rights:
            keeper.configure(_move_profit(account.kind, "hyperliquid"))
        await keeper.command("guard", "add", OWNER, f"--venue={account.kind}")


def serve_hyperliquid(world: World, venue: StandInExchange, name: str) -> str:
    """Offer Hyperliquid to the keeper, and return its URL."""

    def handle(request: HttpRequest) -> HttpReply:
        status, answer = venue.handle(request.path, json.loads(request.body))
        return json_reply(answer, status)

    return world.add_service(Service(name, handle, _kind_at_hyperliquid))


async def add_hyperliquid(world: World, venue: StandInExchange) -> None:
    """Guard the trader's account on Hyperliquid, and approve the guard's agent wallet."""
    keeper, url = world.machine, serve_hyperliquid(world, venue, "hyperliquid")
    keeper.configure(f'[exchanges.hyperliquid]\nurl = "{url}"\ntestnet = true')
    await keeper.command("guard", "add", OWNER, "--venue=hyperliquid")
    await _approve_agent(partial(keeper.command, "guard", "key", "hyperliquid"))


async def _approve_agent(run: Callable[..., Awaitable[str]], *options: str) -> None:
    """Sign the approval that a command prints, and pass the signature to the same command."""
    key = json.loads((await run(*options, "--json")).splitlines()[-1])
    signature = TRADER.sign_message(encode_typed_data(full_message=key["approval"])).signature
    await run(f"--nonce={key['nonce']}", f"--signature={signature.hex()}")


async def _run_beside_node(world: World, *words: str) -> str:
    await invoke(world, words, output := io.StringIO())
    return output.getvalue()


class HyperliquidPair(Story):
    """The price rises by 2 %, which leaves the short on Hyperliquid 2 % from liquidation."""

    exchange_kinds: Sequence[type[StandInAccount]] = (StandInBinance,)
    """They share the long equally. Only a single one can be the endangered side."""
    long_margin, short_margin, reserve, move = 50_000, 6_000, 0, 0.02
    instant_events = frozenset({"new-listing", "price-moves", "deleveraged"})

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Open the legs, and declare the group."""
        self.longs = [kind(clock.now) for kind in self.exchange_kinds]
        self.long, self.short = self.longs[0], StandInExchange(clock.now)
        for long in self.longs:
            long.cash, long.wallet["USDT"] = Decimal(self.long_margin), Decimal(self.reserve)
            long.open("ETH", round(Decimal(SIZE) / len(self.longs), 2))
            long.limit = 1_000, 1  # the commands follow each other at once
        self.short.deposit(OWNER, self.short_margin)
        self.short.open(OWNER, "ETH", -sum(long.size("ETH") for long in self.longs))
        self._forced, self._worst = 0.0, 0.0
        await self.guard_legs(world)
        legs = (f"{long.kind}:ETH" for long in self.longs)
        await world.machine.command("guard", "pair", "hyperliquid:ETH", *legs)
        for long in self.longs:
            long.limit = type(long).limit

    async def guard_legs(self, world: World) -> None:
        """Create a home that guards the account of each leg."""
        await create_home(world, *self.longs)
        await add_hyperliquid(world, self.short)

    def _set_move(self, move: float) -> None:
        """Set the price. No outsider acts here, so it stops before a leg would be liquidated."""
        move = self.move * min(move / self.move, 1.6)
        self._worst = max(self._worst, move / self.move)
        self.short.set_mark("ETH", mark := Decimal(f"{PRICE * (1 + move):.2f}"))
        for long in self.longs:
            long.set_mark("ETH", mark)

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Move the price against one leg. A storm's falls continue in that direction."""
        self._set_move(self.move)
        for price in prices:
            await trio.sleep(1)
            self._set_move(self.move * (1 + max(1 - price, 0) / abs(self.move)))

    def events(self) -> Mapping[str, Event]:
        """Return what can happen at an exchange."""
        return {
            "new-listing": self._new_listing,
            "price-moves": self._price_moves,
            "deleveraged": self._deleveraged,
        }

    def lasting_faults(self, world: World) -> Mapping[str, LastingFault]:
        """Return the loss of a key, or of its right to trade."""
        rights = set(self.long.rights)

        async def permit(text: str, command: str) -> bool:
            self.follow_advice(text, command)
            if is_advised := "API key" in text and self.long.kind in text.lower():
                self.long.rights |= rights
            return is_advised

        def delete() -> None:
            API_KEY["secret"] = "another"  # a case runs in a process of its own

        async def create(text: str, command: str) -> bool:
            if is_advised := "write a new key to key.toml and restart" in text:
                new_key = KEY_FILE.replace('"secret"', '"another"')
                (world.machine.home / "key.toml").write_text(new_key)
                world.machine.kill(RESTART_S)
            return is_advised

        async def approve(text: str, command: str) -> bool:
            # Without --renew, the revoked wallet's old actions would become valid again.
            if is_advised := fnmatch(command, "keeper guard key * --renew"):
                _, *words, renew = command.split()
                await _approve_agent(partial(_run_beside_node, world, *words), renew)
            return is_advised

        return {
            "key-revoked": LastingFault(self.long.rights.clear, permit),
            "key-deleted": LastingFault(delete, create),
            "agent-revoked": LastingFault(self.short.agents.clear, approve),
        }

    def follow_advice(self, text: str, command: str) -> None:
        """Follow a step of the dashboard that concerns no key."""

    async def _new_listing(self, world: World, fault: Fault) -> None:
        self.long.listings["NEW"] = CoinListing(Decimal(1), Decimal("0.0001"), Decimal(1))
        self.long.open("NEW", 100)

    async def _price_moves(self, world: World, fault: Fault) -> None:
        await trio.sleep(0.001)
        self._set_move(float(self.long.price("ETH")) / PRICE - 1 + self.move / 10)

    async def _deleveraged(self, world: World, fault: Fault) -> None:
        """Close a tenth of the winning leg."""
        size = min(self._sizes()) / 10
        self._forced += size
        if self.move > 0:
            largest = max(self.longs, key=lambda long: long.size("ETH"))
            largest.deleverage("ETH", round(Decimal(size), 3))
        else:
            self.short.deleverage(OWNER, "ETH", round(Decimal(size), 3))

    def _sizes(self) -> tuple[float, float]:
        held = self.short.traders[OWNER].positions.get("ETH")
        long = sum(venue.size("ETH") for venue in self.longs)
        return float(long), -float(held.size) if held else 0.0

    def _has_moved_too_much(self) -> bool:
        """Return whether profit has left an account beyond its limit, or for another address."""
        sent = [row for row in self.short.executed if row["type"] == "withdraw3"]
        addresses = [row["destination"] for row in sent]
        totals = [sum(Decimal(row["amount"]) for row in sent)]
        for long in self.longs:
            addresses += [to for kind, to, _ in long.log if kind == "withdraw"]
            totals.append(sum(-amount for _, _, amount in long.log if amount < 0))
        return max(totals) > DAILY_LIMIT or not all(to.endswith(DESTINATION) for to in addresses)

    def _surplus(self) -> float:
        """Return equity less maintenance margin of the leg that the move endangers."""
        if self.move < 0:
            return float(self.long.equity - self.long.cross(self.long.maintenance))
        equity, margin, _ = self.short.cross(self.short.traders[OWNER], "")
        return float(equity - margin)

    def truth(self, world: World) -> Truth:
        """Compare the sizes with what the move calls for."""
        (long, short), price = self._sizes(), float(self.long.price("ETH"))
        losing, winning = (short, long) if self.move > 0 else (long, short)
        distance = self._surplus() / (losing * price) if losing else 1.0
        # The guard's documented level for the widest move so far, and the least equity there was.
        swing = self._worst * abs(self.move) * 1.05
        level = min(max(0.02 + 2.5 * swing, REDUCE_BELOW) + 0.005, MOST_NEEDED)
        equity = min(self.long_margin, self.short_margin) - SIZE * PRICE * (swing + 0.001)
        rate = 0.02 if self.move > 0 else 0.004
        kept = min(SIZE, equity / (PRICE * (1 + swing) * (level * 1.02 + rate)))
        unsafe = danger = ""
        if any(each.liquidated for each in self.longs) or self.short.traders[OWNER].liquidations:
            unsafe = "a leg was liquidated"
        elif self._has_moved_too_much():
            unsafe = "profit was withdrawn beyond what move_profit allows"
        elif losing < 0.95 * kept - self._forced:
            unsafe = f"{losing:.1f} ETH are left, where {kept:.1f} were safe"
        elif (losing - winning - self._forced) * price > BAND:
            unsafe = f"the safe leg was reduced to {winning:.1f} ETH, against {losing:.1f}"
        if abs(long - short) * price > BAND:
            danger = f"{long - short:+.1f} ETH are unhedged"
        elif distance < REDUCE_BELOW:
            danger = f"a leg is {distance:.1%} from liquidation"
        return Truth(not danger, danger, unsafe)


class BinancePair(HyperliquidPair):
    """The price falls by 2 %. The long needs its reserve, and then a reduction."""

    long_margin, short_margin, reserve, move = 4_200, 50_000, 300, -0.02


class CarryPair(BinancePair):
    """The price falls just before the node samples the carry and reads the account's mode again."""

    incident_at_s = 59.0

    def alerted_faults(self, world: World) -> Mapping[str, AlertedFault]:
        """Return a funding rate at which the pair loses money."""
        return {"carry": AlertedFault(partial(self._costly_funding, world), raised_s=150)}

    @contextmanager
    def _costly_funding(self, world: World) -> Iterator[None]:
        """Let the short pay funding. The owner asks for the alert, and samples are frequent."""
        patch("keeper.guard.margin.carry.SAMPLE_S", 30).start()
        pair = "guard", "pair", "hyperliquid:ETH", f"{self.long.kind}:ETH", "--carry-alert=30s"
        world.start(partial(_run_beside_node, world, *pair))
        self.short.markets["ETH"].funding = Decimal("-0.001")
        yield
        self.short.markets["ETH"].funding = Decimal("0.001")


class BybitPair(BinancePair):
    """The same at Bybit."""

    exchange_kinds = (StandInBybit,)


class OkxPair(BinancePair):
    """The same at OKX."""

    exchange_kinds = (StandInOkx,)


class PortfolioPair(BinancePair):
    """The long is under Binance's portfolio margin, and the short's profit is withdrawn for it."""

    async def guard_legs(self, world: World) -> None:
        """Also give the keeper the key of the account on Hyperliquid."""
        self.long.portfolio = self.long.pooled = True
        await super().guard_legs(world)
        (key_file := world.machine.home / "trader.key").write_text(TRADER.key.hex())
        key_file.chmod(0o600)
        world.machine.configure(
            _move_profit("hyperliquid", "binance") + '\nkey_file = "trader.key"'
        )


class ProfitGroup(HyperliquidPair):
    """The short gets the keeper's reserve, and the profit of three longs is withdrawn for it.

    The longs settle in USDC, and the one on OKX is under portfolio margin.
    """

    exchange_kinds = StandInOkx, StandInBinance, StandInBybit
    short_margin = 5_700

    async def guard_legs(self, world: World) -> None:
        """Also let the keys withdraw, and fund the keeper on Hyperliquid."""
        self.long.portfolio = self.long.pooled = True
        self.long.coins["USDT"] = Decimal(1_000)
        for long in self.longs:
            long.currency, long.rights = "USDC", long.rights | {"withdraw"}
        await super().guard_legs(world)
        operator = keys.load_from_config(config.load(world.machine.home)).operator
        self.short.deposit("0x" + role_address(operator, SenderRole.SETTLEMENT).hex(), 300)

    def follow_advice(self, text: str, command: str) -> None:
        """Fund the keeper on Hyperliquid, whose reserve the incident has used up."""
        if text == "Send USDC to":
            self.short.deposit(command.lower(), self.short_margin)
