"""A network's contracts on anvil for the client, and a keeper that approves everything."""

import json
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import patch

import trio
from coincurve import PrivateKey

from keeper.chain.port import Log
from keeper.common.abi import calldata
from keeper.common.units import ChainId, symbol
from keeper.contracts import encode_call, leaves, topic
from keeper.contracts.calls import PROOF, SEAL
from keeper.contracts.records.events import address_at, unsigned
from keeper.contracts.records.positions import pool_account
from keeper.contracts.releases import CURRENT_VERSION
from keeper.devnet import playground
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import Anvil, mnemonic_key
from keeper.margin.breaker import BreakerLevel, RestrictedAction
from keeper.network.deploy.contracts import NewMarket, deploy_chain, install_committee
from keeper.network.deploy.creation import EXIT_6_S, HAND_OVER_6_S, ORDER_DELAY_6_S, ORDER_DELAY_S
from keeper.settings.contract_versions import CONTRACT_VERSIONS
from keeper.settings.network import GENERATION_2, ChainSpec, NetworkSpec, account_id
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET
from keeper.trader import Client
from keeper.trader.account.newest import read_venue
from keeper.trader.connection.session import ContractCall
from tests.support.anvil import chain_of
from tests.support.contracts import NETWORK, make_seal, members, voted

HUB, VENUE, OTHER_VENUE, USD = ChainId(31501), ChainId(31502), ChainId(31503), 10**6
CONFIG = b"\x01" * 32
KEY, GROUP = b"\x11" * 32, PrivateKey(b"\x44" * 32)


@contextmanager
def deploying_version(version: int) -> Iterator[None]:
    """Let `keeper network deploy` create the contracts of version 6 or a later one."""

    async def deploy(*arguments: Any, **terms: Any) -> ChainSpec:
        if not CONTRACT_VERSIONS[version].quotes_orders:
            delays = replace(terms["delays"], exit=EXIT_6_S, hand_over_s=HAND_OVER_6_S)
            terms |= {"delays": delays, "order_delay_s": ORDER_DELAY_6_S}
        return await deploy_chain(*arguments, **terms, version=version)

    with patch("keeper.network.deploy.deployment.deploy_chain", deploy):
        yield


async def deploy_contracts(
    anvils: Sequence[Anvil], network: bytes, markets: Sequence[NewMarket], **terms: Any
) -> NetworkSpec:
    """Deploy a hub on the lowest chain and a venue on each other, without a committee."""
    hub, *others = sorted(anvil.chain for anvil in anvils)
    parameters = Parameters.devnet([anvil.chain for anvil in anvils])
    venues = terms.pop("venues", others)
    chains = [
        await deploy_chain(
            BatchSender(anvil.rpc, anvil.chain, anvil.key(0)),
            network,
            parameters,
            hub=anvil.chain == hub,
            venue=anvil.chain in venues,
            markets=markets,
            assets=[("USDC", 10**8)],
            receivers=[account_id(network, bytes(19) + bytes([at])) for at in range(4)],
            **terms,
        )
        for anvil in anvils
    ]
    fields = network, 0, 500, hub, tuple(chains), parameters.encode()
    return NetworkSpec(*fields, generation=GENERATION_2, rule_set=RULE_SET)


async def deploy_network(
    anvils: Sequence[Anvil],
    folder: Path,
    markets: Sequence[str] = ("ETH-USD",),
    version: int = CURRENT_VERSION,
) -> dict[str, str]:
    """Deploy the contracts, fund `KEY`, write network.json, and return the chains' URLs.

    A venue of version 6 has no order delay, so the feed's next round fills an order.
    """
    listed = [NewMarket(symbol(name), 3_000 * 10**8) for name in markets]
    delay_s = ORDER_DELAY_S if version == CURRENT_VERSION else 0
    spec = await deploy_contracts(anvils, NETWORK, listed, order_delay_s=delay_s, version=version)
    urls = {str(anvil.chain): anvil.url for anvil in anvils}
    wallets = {one.chain: BatchSender(one.rpc, one.chain, one.key(0)) for one in anvils}
    group_key = int.from_bytes(GROUP.public_key.format()[1:], "big")
    await install_committee(
        wallets, spec.chains, epoch=1, group_key=group_key, config=CONFIG, members=members()
    )
    (folder / "network.json").write_text(json.dumps(spec.to_json() | {"rpc": urls}))
    (folder / "key").write_text(KEY.hex())
    await playground.faucet(spec.chains, urls, BatchSender.account(KEY), 10_000)
    return urls


@contextmanager
def running_chains(
    binary: Path,
    folder: Path,
    chains: Sequence[ChainId],
    markets: Sequence[str] = ("ETH-USD",),
    version: int = CURRENT_VERSION,
) -> Iterator[dict[str, str]]:
    """Run the chains in a thread, fund `KEY`, write network.json, and yield the URLs."""
    ready, done, urls = threading.Event(), threading.Event(), dict[str, str]()

    async def serve() -> None:
        async with AsyncExitStack() as stack:
            try:
                anvils = [await stack.enter_async_context(chain_of(binary, one)) for one in chains]
                urls.update(await deploy_network(anvils, folder, markets, version))
            finally:
                ready.set()
            await trio.to_thread.run_sync(done.wait)

    thread = threading.Thread(target=trio.run, args=(serve,))
    thread.start()
    ready.wait()
    try:
        yield urls
    finally:
        done.set()
        thread.join()


@contextmanager
def reverting(client: Client) -> Iterator[None]:
    """Undo everything that happens on the chains inside the block."""
    connection = client.connection
    marks: dict[ChainId, str] = {
        chain.id: connection.request(chain.id, "evm_snapshot") for chain in connection.chains
    }
    yield
    for chain, mark in marks.items():
        connection.request(chain, "evm_revert", mark)


class ApprovingKeeper:
    """Grants every credit and withdrawal of one account, and fills its orders at `prices`."""

    def __init__(self, folder: Path, account: bytes) -> None:
        self.link, self.account = Client(folder, mnemonic_key(0)).connection, account
        self.prices = {chain.id: 3_000 for chain in self.link.venues}
        self.quotes: dict[ChainId, int] = {}
        """The dollars of a venue's next quote, if that is not the feed's price."""
        self.credits: list[tuple[int, int]] = []
        self._answered: set[tuple[bytes, bytes]] = set()
        self._views = count(2)

    def _send(
        self, chain: ChainSpec, contract: str, to: bytes, function: str, *args: object
    ) -> None:
        self.link.send(chain.id, [ContractCall(to, encode_call(contract, function, *args))], "")

    def _decide(
        self,
        chain: ChainSpec,
        contract: str,
        kind: leaves.LeafKind,
        *values: object,
        life_s: int = 600,
        seen_loss: int = 0,
    ) -> None:
        values = (*values, self.link.clock(chain.id) + life_s)
        if seen_loss:
            kind, values = leaves.CREDIT_WITH_LOSS_LEAF, (*values, seen_loss)
        to = self.link.address(chain, contract)
        seal = make_seal(GROUP, 1, 1, kind.leaf(NETWORK, 1, chain.id, to, *values))
        data = calldata(f"{kind.call}({SEAL},{PROOF},{','.join(kind.types)})", seal, [], *values)
        self.link.send(chain.id, [ContractCall(to, data)], "")

    def fund_pools(self) -> None:
        for chain in self.link.venues:
            pool = pool_account(self.link.spec, chain.id)
            self._decide(chain, "Perps", leaves.CREDIT_LEAF, pool, 10**6 * USD, 1, life_s=3_600)

    def publish(self, chain_id: ChainId, dollars: int) -> None:
        chain, self.prices[chain_id] = self.link.chain(chain_id), dollars
        self.link.request(chain_id, "evm_increaseTime", 2)
        feed = next(feed for feed in chain.feeds if feed.market == symbol("ETH-USD"))
        self._send(chain, "DevFeed", feed.address, "set_answer", dollars * 10**8)

    def let_pass(self, seconds: int) -> None:
        """Advance the time of all chains."""
        for chain in self.link.chains:
            self.link.request(chain.id, "evm_increaseTime", seconds)
            self.link.request(chain.id, "evm_mine")

    def price_by_feed(self, chain_id: ChainId, dollars: int) -> None:
        """Let the due order's time for a quote pass, and publish the round that then prices it."""
        self.skip_orders(chain_id)
        self.let_pass(ORDER_DELAY_S)
        self.publish(chain_id, dollars)

    def stop_market(self, chain_id: ChainId) -> None:
        """Stop openings in ETH-USD, as keepers do if its feed is frozen."""
        change = symbol("ETH-USD"), int(RestrictedAction.INCREASE), int(BreakerLevel.STOP), 1
        self._decide(self.link.chain(chain_id), "Breaker", leaves.BREAKER_CHANGE, *change)

    def transfer(self, chain_id: ChainId, to: bytes, token: bytes, amount: int) -> None:
        """Pay another account from the account's balance."""
        fields = self.account, to, token, amount, 1
        self._decide(self.link.chain(chain_id), "Vault", leaves.TRANSFER_LEAF, *fields)

    def fire(self, chain_id: ChainId, slot: int = 0) -> None:
        """Queue the order of a trigger, by default the stop loss of a long in ETH-USD."""
        chain = self.link.chain(chain_id)
        self._send(chain, "Perps", self.link.address(chain, "Perps"), "trigger", self.account, slot)

    def liquidate(self, chain_id: ChainId, size: int) -> None:
        """Execute an award for a part of the account's position, with a bonus of 1 %."""
        chain, now = self.link.chain(chain_id), self.link.clock(chain_id)
        venue, to = (self.link.address(chain, name) for name in ("Perps", "Awards"))
        task = now.to_bytes(32), self.account, venue, symbol("ETH-USD"), size, 0
        turns = [self.link.owner], now, 600, 1, now + 601, now + 602
        award: tuple[Any, ...] = *task, *turns, 0, 10_000
        if self.link.spec.contracts_on(chain_id).award_names_price:
            ((held, _, _),) = read_venue(self.link, chain, "position", self.account, task[3])
            kind = leaves.AWARD_WITH_PRICE_LEAF
            award += held, self.prices[chain_id] * 10**8
            self._store(chain, votes := self.vote(kind.leaf(NETWORK, 1, chain_id, to, *award)))
            seal = *votes[:3], 0, 0, 0
        else:
            kind = leaves.AWARD_LEAF
            seal = make_seal(GROUP, 1, 1, kind.leaf(NETWORK, 1, chain_id, to, *award))
        types = f"{SEAL},{PROOF},({','.join(kind.types)}),uint256,bytes32"
        data = calldata(f"execute({types})", seal, [], award, size, b"\x01" * 32)
        self.link.send(chain_id, [ContractCall(to, data)], "")

    def vote(self, leaf: bytes) -> tuple[Any, ...]:
        """Return the arguments of `ensure_votes` for a new view whose only leaf is this one."""
        view = int(time.time() * 1000) * 1000 + next(self._views)  # other keepers use other views
        fields, signatures = voted(leaf, epoch=1, view=view, config=CONFIG)
        return *fields, signatures

    def quote(self, chain_id: ChainId, price_e8: int) -> tuple[int, bytes, tuple[Any, ...]]:
        """Vote for a price of the due order, and return its number, its terms and the votes."""
        venue = self.link.address(self.link.chain(chain_id), "Perps")
        due = self.link.watch(chain_id, venue, (topic("Perps", "Due"), self.account), 0)()[-1]
        number, terms = unsigned(due.data, 0), due.data[32:64]
        leaf = leaves.quote_leaf(chain_id, venue, self.account, number, terms, price_e8)
        return number, terms, self.vote(leaf)

    def _store(self, chain: ChainSpec, votes: Sequence[Any]) -> None:
        snapshots = self.link.address(chain, "Snapshots")
        self._send(chain, "Snapshots", snapshots, "ensure_votes", *votes)

    def _fill(self, chain: ChainSpec) -> None:
        venue, parties = self.link.address(chain, "Perps"), (self.account, b"\x01" * 32)
        if not self.link.spec.contracts_on(chain.id).quotes_orders:
            self._send(chain, "Perps", venue, "fill", *parties)
            return
        market, _, _ = read_venue(self.link, chain, "pending_order", self.account, 0)
        feed = next(feed for feed in chain.feeds if feed.market == market)
        price_e8 = self.link.feed_answer(chain.id, feed.address)
        price_e8 = self.quotes.pop(chain.id, 0) * 10**8 or price_e8
        *_, votes = self.quote(chain.id, price_e8)
        self._store(chain, votes)
        self._send(chain, "Perps", venue, "fill_quoted", *parties, price_e8, *votes[:2], [])

    def _new(self, chain: ChainSpec, contract: str, event: str) -> list[Log]:
        topics = (topic(contract, event), self.account)
        logs = self.link.watch(chain.id, self.link.address(chain, contract), topics, 0)()
        new = [log for log in logs if (log.transaction, log.data) not in self._answered]
        self._answered |= {(log.transaction, log.data) for log in new}
        return new

    def skip_orders(self, chain_id: ChainId) -> None:
        """Never fill the orders that are pending now."""
        self._new(self.link.chain(chain_id), "Perps", "Ordered")

    def skip_credits(self, chain_id: ChainId) -> None:
        """Never grant the credits that are requested now."""
        self._new(self.link.chain(chain_id), "Perps", "CreditRequested")

    def work(self) -> None:
        """Answer everything that is pending. Tests put this in the place of the client's sleep."""
        account = self.account
        for chain in self.link.venues:
            for log in self._new(chain, "Perps", "CreditRequested"):
                limit, nonce = unsigned(log.data, 0), unsigned(log.data, 1)
                self.credits.append((chain.id, limit))
                (lost,) = read_venue(self.link, chain, "lost", account)
                credit = (account, limit, nonce)
                self._decide(chain, "Perps", leaves.CREDIT_LEAF, *credit, seen_loss=lost)
            for _ in self._new(chain, "Perps", "Ordered"):
                self.publish(chain.id, self.prices[chain.id])
                self._fill(chain)
        for chain in self.link.chains:
            for log in self._new(chain, "Vault", "WithdrawRequested"):
                amount, nonce = unsigned(log.data, 0), unsigned(log.data, 2)
                to = address_at(log.data, 1)
                if amount:
                    token = chain.tokens[0].address
                    self._decide(
                        chain, "Vault", leaves.RELEASE_LEAF, account, token, amount, to, nonce
                    )
