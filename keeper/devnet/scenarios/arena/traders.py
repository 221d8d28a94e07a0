"""The arena's traders, which keep opening positions and ordering cross-chain deliveries.

    a trader's turn   close the last position ─▶ deposit ─▶ get credit ─▶ open with nearly all of it
    an order          USDC on one chain, for a little less on the other

Most traders take the side that the next prices go against, so liquidations keep coming. Some set
a stop loss. A turn starts from the account's state on the chains, so it needs nothing from an
earlier run.
"""

import random
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count
from typing import Any

import trio

from keeper.common.abi import word
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.units import PPM, ChainId, symbol
from keeper.contracts import encode_call
from keeper.contracts.order import OnchainOrder, OrderTerms
from keeper.contracts.triggers import Side, Trigger, order_call
from keeper.devnet.batch_sender import BatchSender, block_time
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import Feeds
from keeper.devnet.launch import Announce
from keeper.devnet.scenarios.arena.market import INITIAL_PPM, MARKET, PriceReplay
from keeper.devnet.traders import FIRST_ACCOUNT, GAS, USD, venue_chain
from keeper.network.deploy.contract_calls import bulk_view, transaction, view
from keeper.network.deploy.creation import FEE_PPM, Arguments
from keeper.transactions.calls import BatchCall
from keeper.web.client import get_json

TURN_S, ORDER_S = 2.0, 10.0
"""The time between the starts of two turns, and between two orders."""
TURN_TIMEOUT_S, POLL_S = 90.0, 1.5
FILL_S = 20.0
"""After this time, a trader ends its own order. Members skip the close of a liquidated position."""
SEAL_S = 4.0
"""The usual time until a sealed view shows a fill."""
MIN_HOLD_S = 20.0
"""A position stays open long enough to be liquidated, also if there are few traders."""
MAX_TURNS = 12
"""Turns at one time. A network that is slow therefore gets fewer positions, not a longer queue."""
MAX_UNSEALED, MAX_AWARDS = 4, 40
"""With more unsealed views or open awards, the keepers are behind, as on a busy machine."""
FORESIGHT_STEPS, LOSING_SHARE = 12, 0.85
CREDIT_PPM, USED_PPM = 985_000, 985_000
"""The share of its equity that a trader asks for as credit, and the share of that which it uses.
The rest covers fees and one step of the price.
"""
STOP_EVERY = 5
STOP_PPM = 5_000
"""Every fifth trader has a stop loss, this far from the price at which it orders."""
MIN_EQUITY = 1_000 * USD
"""A trader with less equity deposits more."""
MAX_CREDIT = 5_000 * USD
"""Gains raise a credit and deposits replace losses, so positions would otherwise grow for ever."""
ORDER_ACCOUNT = 2
"""The mnemonic's account that sends the orders."""
ORDER_FEE_PPM, ORDER_FEE, ORDER_LIFE_S = 2_000, 3 * USD, 180
URGENT_EVERY, URGENT_LIFE_S = 3, 20
"""If finality takes twice this time, every third order expires before it is final."""
NOTICE_S = 60.0
"""The least time between two messages about turns and orders that failed."""


class ArenaTraders:
    """Acts for all traders of an arena until it is cancelled."""

    def __init__(
        self, cluster: Cluster, feeds: Feeds, replay: PriceReplay, seed: int, announce: Announce
    ) -> None:
        self._cluster, self._feeds, self._replay = cluster, feeds, replay
        self._rng, self._announce = random.Random(f"{seed} {replay.played}"), announce
        self._hub, self._venue = cluster.spec.chain(cluster.spec.hub), venue_chain(cluster)
        perps = self._venue.contract("Perps")
        assert perps is not None, "a venue has the contract"
        self._perps = perps
        self._failures, self._next_notice = 0, trio.current_time()
        self.is_overloaded = False
        """Whether the keepers are behind. Traders and prices then wait for them."""

    async def watch_load(self) -> None:
        """Keep `is_overloaded` current, from the first keeper that has derived a view."""
        while True:
            for keeper in self._cluster.keepers:
                status = await keeper.status() or {}
                if {"final_view", "sealed_view", "awards"} <= status.keys():
                    unsealed = status["final_view"] - status["sealed_view"]
                    self.is_overloaded = unsealed > MAX_UNSEALED or status["awards"] > MAX_AWARDS
                    break
            await trio.sleep(TURN_S)

    async def trade(self, traders: int) -> None:
        """Give the traders their turns, one after the other."""
        places, busy = trio.Semaphore(MAX_TURNS), set[int]()

        async def turn(at: int) -> None:
            await self._attempt(f"the turn of trader {at}", partial(self._turn, at))
            places.release()
            await trio.sleep(MIN_HOLD_S)
            busy.remove(at)

        async with trio.open_nursery() as nursery:
            for number in count(self._replay.played):
                if (at := number % traders) not in busy and not self.is_overloaded:
                    await places.acquire()
                    busy.add(at)
                    nursery.start_soon(turn, at)
                await trio.sleep(TURN_S)

    async def send_orders(self) -> None:
        """Send orders in each direction in turn, so that no filler runs out of funds."""
        for number in count():
            await self._attempt("an order", partial(self._order, number))
            await trio.sleep(ORDER_S)

    async def _attempt(self, name: str, action: Callable[[], Awaitable[None]]) -> None:
        """Run an action. If it fails, say so, and let the arena go on."""
        # A turn waits for the finality of a close and of a deposit.
        chain = self._cluster.hub.spec
        timeout_s = TURN_TIMEOUT_S + 4 * chain.slots_in_an_epoch * (chain.block_time_s or 0)
        try:
            with trio.fail_after(timeout_s):
                await action()
        except (LocalError, RemoteFault, trio.TooSlowError) as error:
            self._failures += 1
            if trio.current_time() >= self._next_notice:
                self._next_notice = trio.current_time() + NOTICE_S
                cause = str(error) or f"the keepers did not answer it in {timeout_s:g} s"
                self._announce(f"{name} is left out ({self._failures} so far): {cause}")

    def _wallet(self, index: int, chain: ChainId) -> BatchSender:
        return BatchSender(self._cluster.chains[chain].rpc, chain, self._cluster.hub.key(index))

    def _at_venue(self, function: str, *arguments: object) -> BatchCall:
        """Return a call for the sender's first margin account."""
        return BatchCall(self._perps, encode_call("Perps", function, 0, *arguments), gas=GAS)

    async def _view(self, function: str, account: bytes) -> Any:
        rpc = self._cluster.chains[self._venue.id].rpc
        return (await bulk_view(rpc, "Perps", self._perps, function, [account]))[0]

    async def _sealed(self, account: bytes) -> dict[str, Any]:
        """Return an account's sealed state, which is empty if no keeper knows the account."""
        for keeper in self._cluster.keepers:
            seen = await get_json("127.0.0.1", keeper.http_port, f"/account?id=0x{account.hex()}")
            if isinstance(seen, dict):
                return seen
        return {}

    async def _wait_for_fills(self, wallet: BatchSender, account: bytes) -> None:
        """Wait until an account has no pending order, and end one that the keepers have left."""
        overdue = trio.current_time() + FILL_S
        while await self._view("waiting", account):
            if trio.current_time() >= overdue:
                await wallet.send(
                    transaction("Perps", self._perps, "fill", account, account, gas=GAS)
                )
            await trio.sleep(POLL_S)

    async def _close(self, wallet: BatchSender, account: bytes) -> int:
        """Close an account's position, and return its equity once that is sealed."""
        await self._wait_for_fills(wallet, account)
        size, *_ = await view(wallet.rpc, "Perps", self._perps, "position", account, symbol(MARKET))
        if size:
            await wallet.send(self._at_venue("order", symbol(MARKET), abs(size), True, 0))
            await self._wait_for_fills(wallet, account)
            await trio.sleep(SEAL_S)
        while True:
            sealed = await self._sealed(account)
            if not any(leg["market"] == MARKET and leg["size"] for leg in sealed.get("legs", ())):
                return int(sealed.get("equity_uusd") or 0)
            await trio.sleep(POLL_S)

    async def _turn(self, at: int) -> None:
        wallet = self._wallet(FIRST_ACCOUNT + at, self._venue.id)
        account = self._cluster.spec.account(wallet.address)
        equity = await self._close(wallet, account)
        last_limit, granted, *_ = await self._view("credit", account)
        if deposit := deposit_for(equity, last_limit, self._rng):
            await self._deposit(at, deposit)
        limit = min(MAX_CREDIT, (equity + deposit) * CREDIT_PPM // PPM)
        await wallet.send(self._at_venue("request_credit", limit))
        while True:
            await trio.sleep(POLL_S)
            credit, nonce, *_ = await self._view("credit", account)
            if credit == limit and nonce > granted:
                break
        notional = limit * USED_PPM // (INITIAL_PPM + FEE_PPM)
        decimals = self._cluster.parameters.margin.market_of[symbol(MARKET)].decimals
        size = notional * 10 ** (decimals + 2) // self._feeds.prices[MARKET]
        rises = self._replay.change_ppm(FORESIGHT_STEPS) > 0
        is_short = rises == (self._rng.random() < LOSING_SHARE)
        size = -size if is_short else size
        stops = self._stop_loss(size) if at % STOP_EVERY == STOP_EVERY - 1 else []
        order = order_call(0, symbol(MARKET), size, False, 0, stops)  # without a price limit
        await wallet.send(BatchCall(self._perps, order, gas=GAS))

    def _stop_loss(self, size: int) -> list[Trigger]:
        """Return the stop loss of a new position, unless an older devnet's venue has none."""
        if not self._cluster.spec.contracts_on(self._venue.id).has_triggers:
            return []
        markets = [market.symbol for market in Arguments.of(self._venue).markets]
        price = self._feeds.prices[MARKET] * (PPM - STOP_PPM if size > 0 else PPM + STOP_PPM) // PPM
        return [Trigger(markets.index(symbol(MARKET)), Side.of_stop_loss(size), price)]

    async def _deposit(self, at: int, amount: int) -> None:
        wallet, token = self._wallet(FIRST_ACCOUNT + at, self._hub.id), self._hub.tokens[0].address
        vault = self._hub.vault
        await wallet.send(
            *_mint_and_approve(token, wallet.address, vault, amount),
            BatchCall(vault, encode_call("Vault", "deposit", 0, token, amount), gas=GAS),
        )

    async def _order(self, number: int) -> None:
        chains = self._cluster.contracts
        origin, destination = chains[number % len(chains)], chains[(number + 1) % len(chains)]
        wallet, token = self._wallet(ORDER_ACCOUNT, origin.id), origin.tokens[0].address
        settler, far_settler = origin.contract("Intents"), destination.contract("Intents")
        assert settler is not None
        assert far_settler is not None
        amount = self._rng.randrange(200, 2_000) * USD
        paid = amount + amount * ORDER_FEE_PPM // PPM + ORDER_FEE
        terms = OrderTerms(
            input_token=token,
            input_amount=paid,
            output_token=word(destination.tokens[0].address),
            output_amount=amount,
            recipient=word(wallet.address),
            vault=word(b""),
            destination_chain=destination.id,
            destination_settler=word(far_settler),
        )
        now_s = await block_time(wallet.rpc)
        final_s = now_s - await block_time(wallet.rpc, "finalized")
        is_urgent = number % URGENT_EVERY == 0 and final_s >= 2 * URGENT_LIFE_S
        life_s = URGENT_LIFE_S if is_urgent else final_s + ORDER_LIFE_S
        order = OnchainOrder(now_s + life_s, terms.encode())
        fields = (order.fill_deadline, order.order_data_type, order.order_data)
        await wallet.send(
            *_mint_and_approve(token, wallet.address, settler, paid),
            transaction("Intents", settler, "open", fields, gas=GAS),
        )


def deposit_for(equity: int, last_limit: int, rng: random.Random) -> int:
    """Return what a trader deposits before its turn.

    It covers any debt and the last credit, which counts against a request until it has expired.
    """
    fresh = rng.randrange(500, 1_500) * USD + max(0, -equity) if equity < MIN_EQUITY else 0
    return max(fresh, last_limit * PPM // CREDIT_PPM - equity)


def _mint_and_approve(token: bytes, owner: bytes, spender: bytes, amount: int) -> list[BatchCall]:
    return [
        BatchCall(token, encode_call("DevToken", function, party, amount), gas=GAS)
        for function, party in (("mint", owner), ("approve", spender))
    ]
