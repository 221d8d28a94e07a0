"""Simulate a scenario's traders, which deposit, request credit, trade, close and withdraw.

    collateral on the hub (some also on the venue) ─▶ credit at the venue ─▶ positions
    … prices move …                                 ─▶ some close ─▶ PnL is settled ─▶ withdraw

The trades are derived from a seed. Traders call contracts only, never a keeper. The first argument
of their calls selects one of the owner's margin accounts.
"""

import random
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import trio

from keeper.chain.concurrent import gather
from keeper.common.errors import LocalError
from keeper.common.units import PPM, ChainId, ceil_div, symbol
from keeper.contracts import encode_call
from keeper.contracts.quotes import QUOTE_S
from keeper.contracts.records.perps import MIN_CREDIT_LEFT_S
from keeper.devnet.batch_sender import BatchSender, block_time, head_number, send_together
from keeper.devnet.cluster import Cluster, scaled_timeout
from keeper.devnet.crowd import CROWD_OWNER, granted_credits, send_for_crowd
from keeper.devnet.sizing import KEYED_TRADERS, added_margin_ppm, lowered_leverage_ppm, pool_funds
from keeper.network.deploy.contract_calls import bulk_view, transaction
from keeper.network.deploy.creation import Arguments
from keeper.settings.network import ChainSpec
from keeper.transactions.calls import BatchCall

USD = 10**6
GAS = 1_000_000
"""A fixed limit: a deposit cannot be estimated before its approval is mined."""
FIRST_ACCOUNT = 10
"""Lower mnemonic accounts belong to the deployer or are spare."""
SAFE_LEVERAGE_PPM = (1_500_000, 2_500_000, 3_500_000)
HIGH_LEVERAGE_PPM = (6_400_000, 6_800_000, 7_200_000)
"""After a fall of 12 %, longs with high leverage are liquidatable and safe longs are not."""
CREDIT_SLACK_PPM = 1_050_000
"""The requested credit relative to the initial margin. The excess covers the opening fee."""

MIN_CREDIT_LIFETIME_S = 20
"""Minimum remaining lifetime of a credit. One from an earlier round may be about to expire."""
FILL_TIMEOUT_S = 90
"""Time for an order's price to arrive (at most 40 s), and for each member in turn to fill it."""
ACCOUNTS_PER_POLL = 32
"""Accounts per poll. Polling hundreds twice a second would leave a local chain no time to mine."""


@dataclass(frozen=True, slots=True)
class Trader:
    """One trader: deposits and credit in µUSD, position in 10**-8 ETH, signed.

    A trader of a crowd has no `secret`, and is the margin account `index` of `CROWD_OWNER`.
    """

    secret: bytes
    owner: bytes
    account: bytes
    on_hub: int
    on_venue: int
    size: int
    credit: int
    index: int = 0


def make_traders(cluster: Cluster, seed: int, count: int, price_e8: int) -> list[Trader]:
    """Return traders drawn from a seed: longs and shorts, with safe or high leverage.

    Where slow finality raises the margin, each has that much more collateral after the fall.
    """
    rng, added_ppm = random.Random(seed), added_margin_ppm(cluster.parameters) * 88 // 100
    traders = []
    for at in range(count):
        deposit = rng.randrange(2_000, 20_000) * USD
        leverage = rng.choice(HIGH_LEVERAGE_PPM if rng.random() < 0.4 else SAFE_LEVERAGE_PPM)
        leverage = lowered_leverage_ppm(leverage, added_ppm)
        short = rng.random() < 0.25
        on_venue = deposit // 5 if at % 4 == 3 else 0
        terms = deposit, leverage, price_e8, on_venue
        in_crowd = at >= KEYED_TRADERS
        traders.append(make_trader(cluster, at, *terms, short=short, in_crowd=in_crowd))
    return traders


def make_trader(
    cluster: Cluster,
    at: int,
    deposit: int,
    leverage_ppm: int,
    price_e8: int,
    on_venue: int = 0,
    *,
    short: bool = False,
    in_crowd: bool = False,
) -> Trader:
    """Return the trader of a mnemonic account with the given collateral and leverage."""
    market = cluster.parameters.margin.market_of[symbol("ETH-USD")]
    secret, owner, index = b"", CROWD_OWNER, at
    if not in_crowd:
        secret, index = cluster.hub.key(FIRST_ACCOUNT + at), 0
        owner = BatchSender.account(secret)
    notional = deposit * leverage_ppm // PPM
    size = notional * 10 ** (market.decimals + 2) // price_e8
    credit = ceil_div(ceil_div(notional * market.credit_ppm, PPM) * CREDIT_SLACK_PPM, PPM)
    return Trader(
        secret,
        owner,
        cluster.spec.account(owner, index),
        deposit - on_venue,
        on_venue,
        -size if short else size,
        credit,
        index,
    )


class TraderActions:
    """Acts for all traders: one batch per step and chain."""

    def __init__(
        self, cluster: Cluster, traders: Sequence[Trader], venue: ChainSpec | None = None
    ) -> None:
        self.cluster, self.traders = cluster, traders
        self.venue = venue or venue_chain(cluster)

    @property
    def _pool_account(self) -> bytes:
        return self.cluster.spec.account(_contract(self.venue, "Perps"))

    def _wallet(self, trader: Trader, chain: ChainId) -> BatchSender:
        deployer = self.cluster.wallets[chain]
        return BatchSender(deployer.rpc, chain, trader.secret, deployer.wait_s)

    async def _send_as_traders(
        self, chain: ChainId, sends: Sequence[tuple[Trader, Sequence[BatchCall]]]
    ) -> None:
        if keyed := [
            (self._wallet(trader, chain), [replace(call, gas=GAS) for call in calls])
            for trader, calls in sends
            if trader.secret and calls
        ]:
            await send_together(self.cluster.chains[chain].rpc, keyed)
        crowd = [call for trader, calls in sends if not trader.secret for call in calls]
        await send_for_crowd(self.cluster.wallets[chain], crowd)

    async def fund(self) -> None:
        """Fund the liquidity pool and give every trader tokens."""
        await gather([partial(self._fund_on, chain) for chain in self.cluster.contracts])

    async def _fund_on(self, chain: ChainSpec) -> None:
        funds = pool_funds(len(self.traders))
        wallet, token, vault = self._wallet_token_vault(chain)
        amounts = Counter[bytes]()
        for trader in self.traders:
            amounts[trader.owner] += self._deposit(trader, chain.id)
        sends = [
            BatchCall(token, encode_call("DevToken", "mint", owner, amount), gas=200_000)
            for owner, amount in amounts.items()
            if amount
        ]
        sends += [
            transaction("DevToken", token, "mint", wallet.address, funds),
            transaction("DevToken", token, "approve", vault, funds),
            transaction("Vault", vault, "deposit_for", self._pool_account, token, funds),
        ]
        await wallet.send(*sends)

    def _wallet_token_vault(self, chain: ChainSpec) -> tuple[BatchSender, bytes, bytes]:
        return self.cluster.wallets[chain.id], chain.tokens[0].address, _contract(chain, "Vault")

    def _deposit(self, trader: Trader, chain: ChainId) -> int:
        if chain == self.cluster.spec.hub:
            return trader.on_hub
        return trader.on_venue if chain == self.venue.id else 0

    async def deposit_and_request_credit(self) -> None:
        """Deposit on every chain, and ask for credit at the venue."""

        async def act_on(chain: ChainSpec) -> None:
            await self._deposit_on(chain)
            if chain.id == self.venue.id:
                await self.request_credit()

        await gather([partial(act_on, chain) for chain in self.cluster.contracts])

    async def deposit(self) -> None:
        """Deposit on every chain."""
        await gather([partial(self._deposit_on, chain) for chain in self.cluster.contracts])

    async def request_credit(self) -> None:
        """Ask for credit at the venue."""
        perps = _contract(self.venue, "Perps")

        def request(trader: Trader) -> BatchCall:
            data = encode_call("Perps", "request_credit", trader.index, trader.credit)
            return BatchCall(perps, data)

        await self._send_as_traders(
            self.venue.id, [(trader, [request(trader)]) for trader in self.traders]
        )

    async def _deposit_on(self, chain: ChainSpec) -> None:
        _, token, vault = self._wallet_token_vault(chain)
        deposits = [(it, amount) for it in self.traders if (amount := self._deposit(it, chain.id))]
        allowances = Counter[bytes]()
        for trader, amount in deposits:
            allowances[trader.owner] += amount

        def calls(trader: Trader, amount: int) -> Iterator[BatchCall]:
            if allowance := allowances.pop(trader.owner, 0):  # once for each owner
                yield BatchCall(token, encode_call("DevToken", "approve", vault, allowance))
            yield BatchCall(vault, encode_call("Vault", "deposit", trader.index, token, amount))

        sends = [(trader, list(calls(trader, amount))) for trader, amount in deposits]
        await self._send_as_traders(chain.id, sends)

    async def credited(self) -> int:
        """Return how many traders have their credit, or 0 until the liquidity pool has its own.

        Counting stops after the first batch in which a credit is missing.
        """
        count = 0
        for at in range(0, len(self.traders), ACCOUNTS_PER_POLL):
            if count == at:
                count += await self._credited(self.traders[at : at + ACCOUNTS_PER_POLL])
        return count

    async def _credited(self, traders: Sequence[Trader]) -> int:
        accounts = [self._pool_account, *(trader.account for trader in traders)]
        (pool_credit, *_), *trader_credits = await self._call_view("credit", accounts)
        rpc = self.cluster.chains[self.venue.id].rpc
        last = await block_time(rpc) + MIN_CREDIT_LIFETIME_S
        if self.cluster.spec.contracts_on(self.venue.id).delays_orders:
            last += MIN_CREDIT_LEFT_S
        return sum(
            pool_credit > 0 and limit >= trader.credit and expiry >= last
            for (limit, _, expiry, *_), trader in zip(trader_credits, traders, strict=True)
        )

    async def open(self) -> int:
        """Open every trader's position, and return a block of the venue that contains them all."""
        return await self._trade(self.traders, closes=False)

    async def obtain_credit(self) -> None:
        """Ask for credit, and wait for it in the logs, which cost less than a crowd's views."""
        rpc, perps = self.cluster.chains[self.venue.id].rpc, _contract(self.venue, "Perps")
        first_block = await head_number(rpc)
        await self.request_credit()
        waiting = self.traders
        async with aclosing(granted_credits(rpc, perps, first_block)) as granted:
            async for limits in granted:
                waiting = [it for it in waiting if limits.get(it.account, 0) < it.credit]
                if not waiting and await self._credited(self.traders[-1:]):  # and the pool's
                    return

    async def close(self, traders: Sequence[Trader]) -> int:
        """Close these traders' positions fully, and return a block in which all are closed."""
        return await self._trade(traders, closes=True)

    async def _trade(self, traders: Sequence[Trader], *, closes: bool) -> int:
        """Place an order each, and wait until keepers have filled them.

        Raises:
            LocalError: some are not filled in time.
        """
        perps, market = _contract(self.venue, "Perps"), symbol("ETH-USD")

        def order(trader: Trader) -> BatchCall:
            size = abs(trader.size) if closes else trader.size
            # The last argument is the limit price, and 0 accepts any price.
            data = encode_call("Perps", "order", trader.index, market, size, closes, 0)
            return BatchCall(perps, data)

        await self._send_as_traders(
            self.venue.id, [(trader, [order(trader)]) for trader in traders]
        )
        if not self.cluster.spec.contracts_on(self.venue.id).quotes_orders:
            await self._wait_for_order_delay()
            self.cluster.price_requested = True  # the devnet then publishes its prices at once
        rpc = self.cluster.chains[self.venue.id].rpc
        left = [trader.account for trader in traders]
        # Orders of a crowd that get no quote wait for the feed.
        timeout_s = FILL_TIMEOUT_S + QUOTE_S
        with trio.move_on_after(scaled_timeout(timeout_s)):
            while True:
                polled, left = left[:ACCOUNTS_PER_POLL], left[ACCOUNTS_PER_POLL:]
                answers = await self._call_view("waiting", polled)
                waiting = [account for account, waits in zip(polled, answers, strict=True) if waits]
                left = waiting + left
                if not left:
                    return await head_number(rpc)
                await trio.sleep(0.5 if waiting else 0)
        raise LocalError(f"keepers did not fill {len(traders)} orders in {timeout_s} s")

    async def _wait_for_order_delay(self) -> None:
        """Wait until the next block's price would count for every order at an older venue."""
        rpc = self.cluster.chains[self.venue.id].rpc
        if self.cluster.spec.contracts_on(self.venue.id).delays_orders:
            due_s = await block_time(rpc) + Arguments.of(self.venue).order_delay_s
            with trio.move_on_after(scaled_timeout(FILL_TIMEOUT_S)):
                while await block_time(rpc) < due_s:  # noqa: ASYNC110 - a chain can only be polled
                    await trio.sleep(0.25)

    async def _call_view(self, function: str, accounts: Sequence[bytes]) -> list[Any]:
        """Return the result of the venue's view function for each account."""
        rpc, perps = self.cluster.chains[self.venue.id].rpc, _contract(self.venue, "Perps")
        return await bulk_view(rpc, "Perps", perps, function, accounts)

    async def request_withdrawals(self, traders: Sequence[Trader], share_ppm: int) -> None:
        """Ask to withdraw a share of the deposit on the hub."""
        hub = self.cluster.spec.chain(self.cluster.spec.hub)
        _, token, vault = self._wallet_token_vault(hub)

        def request(trader: Trader) -> BatchCall:
            amount = trader.on_hub * share_ppm // PPM
            request = trader.index, token, amount, trader.owner
            return BatchCall(vault, encode_call("Vault", "request_withdraw", *request))

        await self._send_as_traders(hub.id, [(trader, [request(trader)]) for trader in traders])

    async def tokens_of(self, traders: Sequence[Trader]) -> list[int]:
        """Return these traders' wallet balances on the hub."""
        hub = self.cluster.spec.chain(self.cluster.spec.hub)
        _, token, _ = self._wallet_token_vault(hub)
        owners = [trader.owner for trader in traders]
        return await bulk_view(self.cluster.hub.rpc, "DevToken", token, "balanceOf", owners)


def venue_chain(cluster: Cluster) -> ChainSpec:
    """Return the first chain that has a venue."""
    return next(chain for chain in cluster.spec.chains if chain.contract("Perps") is not None)


def _contract(chain: ChainSpec, name: str) -> bytes:
    address = chain.contract(name)
    assert address is not None, f"chain {chain.id} has no {name}"
    return address
