"""Simulate a scenario's traders, which deposit, request credit, trade, close and withdraw.

    collateral on the hub (some also on the venue) ─▶ credit at the venue ─▶ positions
    … prices move …                                 ─▶ some close ─▶ PnL is settled ─▶ withdraw

The trades are derived from a seed. Traders call contracts only, never a keeper. The first argument
of their calls, 0, selects the owner's first margin account.
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import trio

from keeper.chain.concurrent import gather
from keeper.chain.web3_contracts import bulk_call_data
from keeper.common.errors import LocalError
from keeper.common.units import PPM, ChainId, ceil_div, symbol
from keeper.devnet.batch_sender import BatchSender, broadcast
from keeper.devnet.cluster import Cluster, scaled_timeout
from keeper.network.deploy.contract_calls import bulk_view, transaction
from keeper.settings.network import ChainSpec
from keeper.transactions.calls import BatchCall, MinedCall

USD = 10**6
GAS = 1_000_000
"""A fixed limit: a deposit cannot be estimated before its approval is mined."""
FIRST_ACCOUNT = 10
"""Lower mnemonic accounts belong to the deployer or are spare."""
POOL_FUNDS, POOL_FUNDS_EACH = 3_000_000 * USD, 50_000 * USD
"""The liquidity pool's minimum funds, and its funds per trader. On two chains together, the
latter exceeds half of the largest position.
"""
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
    """One trader: deposits and credit in µUSD, position in 10**-8 ETH, signed."""

    secret: bytes
    owner: bytes
    account: bytes
    on_hub: int
    on_venue: int
    size: int
    credit: int


def make_traders(cluster: Cluster, seed: int, count: int, price_e8: int) -> list[Trader]:
    """Return traders drawn from a seed: longs and shorts, with safe or high leverage."""
    rng = random.Random(seed)
    traders = []
    for at in range(count):
        deposit = rng.randrange(2_000, 20_000) * USD
        leverage = rng.choice(HIGH_LEVERAGE_PPM if rng.random() < 0.4 else SAFE_LEVERAGE_PPM)
        short = rng.random() < 0.25
        on_venue = deposit // 5 if at % 4 == 3 else 0
        traders.append(make_trader(cluster, at, deposit, leverage, price_e8, on_venue, short=short))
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
) -> Trader:
    """Return the trader of a mnemonic account with the given collateral and leverage."""
    market = cluster.parameters.margin.market_of[symbol("ETH-USD")]
    secret = cluster.hub.key(FIRST_ACCOUNT + at)
    owner = BatchSender(cluster.hub.rpc, cluster.spec.hub, secret).address
    notional = deposit * leverage_ppm // PPM
    size = notional * 10 ** (market.decimals + 2) // price_e8
    credit = ceil_div(ceil_div(notional * market.initial_ppm, PPM) * CREDIT_SLACK_PPM, PPM)
    return Trader(
        secret,
        owner,
        cluster.spec.account(owner),
        deposit - on_venue,
        on_venue,
        -size if short else size,
        credit,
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
        return BatchSender(self.cluster.chains[chain].rpc, chain, trader.secret)

    async def _send_as_traders(
        self, chain: ChainId, sends: Sequence[tuple[Trader, Sequence[BatchCall]]]
    ) -> list[MinedCall]:
        raws: list[str] = []
        for trader, calls in sends:
            raws += await self._wallet(trader, chain).sign(
                [replace(call, gas=GAS) for call in calls]
            )
        return await broadcast(self.cluster.chains[chain].rpc, raws) if raws else []

    async def fund(self) -> None:
        """Fund the liquidity pool and give every trader tokens."""
        await gather([partial(self._fund_on, chain) for chain in self.cluster.contracts])

    async def _fund_on(self, chain: ChainSpec) -> None:
        funds = max(POOL_FUNDS, len(self.traders) * POOL_FUNDS_EACH)
        wallet, token, vault = self._wallet_token_vault(chain)
        sends = [
            BatchCall(token, bulk_call_data("DevToken", "mint", trader.owner, amount), gas=200_000)
            for trader in self.traders
            for amount in (self._deposit(trader, chain.id),)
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
        await self.deposit()
        await self.request_credit()

    async def deposit(self) -> None:
        """Deposit on every chain."""
        await gather([partial(self._deposit_on, chain) for chain in self.cluster.contracts])

    async def request_credit(self) -> None:
        """Ask for credit at the venue."""
        perps = _contract(self.venue, "Perps")

        def request(trader: Trader) -> BatchCall:
            return BatchCall(perps, bulk_call_data("Perps", "request_credit", 0, trader.credit))

        await self._send_as_traders(
            self.venue.id, [(trader, [request(trader)]) for trader in self.traders]
        )

    async def _deposit_on(self, chain: ChainSpec) -> None:
        _, token, vault = self._wallet_token_vault(chain)
        await self._send_as_traders(
            chain.id,
            [
                (
                    trader,
                    [
                        BatchCall(token, bulk_call_data("DevToken", "approve", vault, amount)),
                        BatchCall(vault, bulk_call_data("Vault", "deposit", 0, token, amount)),
                    ],
                )
                for trader in self.traders
                for amount in (self._deposit(trader, chain.id),)
                if amount
            ],
        )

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
        block = await rpc.call("eth_getBlockByNumber", ["latest", False])
        last = int(block["timestamp"], 16) + MIN_CREDIT_LIFETIME_S
        return sum(
            pool_credit > 0 and limit >= trader.credit and expiry >= last
            for (limit, _, expiry, *_), trader in zip(trader_credits, traders, strict=True)
        )

    async def open(self) -> int:
        """Open every trader's position, and return a block of the venue that contains them all."""
        return await self._trade(self.traders, closes=False)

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
            return BatchCall(perps, bulk_call_data("Perps", "order", 0, market, size, closes, 0))

        await self._send_as_traders(
            self.venue.id, [(trader, [order(trader)]) for trader in traders]
        )
        self.cluster.price_requested = True  # the devnet then publishes its prices at once
        rpc = self.cluster.chains[self.venue.id].rpc
        left = [trader.account for trader in traders]
        with trio.move_on_after(scaled_timeout(FILL_TIMEOUT_S)):
            while True:
                polled, left = left[:ACCOUNTS_PER_POLL], left[ACCOUNTS_PER_POLL:]
                answers = await self._call_view("waiting", polled)
                waiting = [account for account, waits in zip(polled, answers, strict=True) if waits]
                left = waiting + left
                if not left:
                    return int(await rpc.call("eth_blockNumber"), 16)
                await trio.sleep(0.5 if waiting else 0)
        raise LocalError(f"keepers did not fill {len(traders)} orders in {FILL_TIMEOUT_S} s")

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
            data = bulk_call_data("Vault", "request_withdraw", 0, token, amount, trader.owner)
            return BatchCall(vault, data)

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
