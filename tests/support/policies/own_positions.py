"""Forks of a network on which a keeper trades its own account, for hedging and deleveraging."""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import trio

from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import Anvil
from keeper.devnet.drill.forks import ChainForks, fork_network
from keeper.devnet.drill.solo_committee import SoloCommittee
from keeper.node.policy_runtime.instance import PolicyInstance
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.transfer import TransferRule
from keeper.snapshot.derive import genesis
from keeper.snapshot.types import EpochSetting
from keeper.transactions.calls import BatchCall
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode, SenderRole
from policies.records.format import Entry
from policies.sandbox.process import PolicySpec
from tests.support.anvil import CACHE, chain_of
from tests.support.policies.network import (
    ETH,
    HUB,
    PRICE,
    VENUE,
    contract,
    credit,
    deploy,
    fill_orders,
)
from tests.support.timeouts import fail_after

WAIT_S = 1
"""These venues have no order delay, so the feed's next round prices an order."""


def units(value: int) -> int:
    """Return the size of an ETH position that is worth `value` µUSD."""
    return value * 10**10 // PRICE


class OwnKeeper:
    """A keeper with a live executor on the forks, and a one-member committee."""

    def __init__(self, forks: ChainForks, secret: bytes) -> None:
        spec, rules = forks.network, (TransferRule(),)
        parameters = Parameters.decode(spec.parameters)
        self.setting = EpochSetting(
            spec, parameters, b"d" * 32, 1, b"c" * 32, (b"m" * 20,), 0, 1, rules
        )
        self.committee = SoloCommittee(forks, self.setting, genesis(self.setting))
        self.forks, self.store = forks, Store(":memory:")
        self.chains = {chain: fork.chain for chain, fork in forks.by_chain.items()}
        self.address = BatchSender(forks.by_chain[HUB].anvil.rpc, HUB, secret).address
        self.account = spec.account(self.address)
        self.entries: list[Entry] = []
        keys = {(chain, SenderRole.URGENT): lambda: secret for chain in self.chains}
        ledger = TransactionLedger(self.store)
        self.executor = Executor(ledger, self.chains, Mode.LIVE, keys, poll_s=0.02)

    def policy(self, spec: PolicySpec, home: Path) -> PolicyInstance:
        """Return an instance of a policy that records into `entries`."""
        record = self.entries.append
        return PolicyInstance(spec.name, "own", spec, home, self.store, record, Metrics())

    async def has_order(self, chain: ChainId) -> bool:
        """Return whether the keeper's account has a mined order that is not filled."""
        fork, waiting = self.forks.by_chain[chain], encode_call("Perps", "waiting", self.account)
        head = await fork.chain.head()
        return any(await fork.chain.call(contract(fork.spec, "Perps"), waiting, head.ref))

    async def fill_once(self, chain: ChainId) -> None:
        """Skip the venue's wait, and send the fill of the keeper's order."""
        fork = self.forks.by_chain[chain]
        data = encode_call("Perps", "fill", self.account, self.account)
        fill = BatchCall(contract(fork.spec, "Perps"), data, gas=10**6)
        await fork.mine_to((await fork.chain.head()).timestamp + WAIT_S + 1)
        (raw,) = await BatchSender(fork.anvil.rpc, chain, fork.anvil.key(0)).sign([fill])
        await fork.anvil.rpc.call("eth_sendRawTransaction", [raw])

    async def fill_order(self, chain: ChainId, done: Callable[[], bool]) -> None:
        """Mine the keeper's order, and fill it after the venue's wait, until `done` is true."""
        while not done():
            await self.forks.by_chain[chain].anvil.mine()
            if await self.has_order(chain):
                await self.fill_once(chain)
            await trio.sleep(0.05)


@dataclass(frozen=True)
class Holdings:
    """The keeper's account before the forks are made, in µUSD; a short is negative."""

    deposit: int
    credit: int
    positions: Mapping[ChainId, int]


async def _open(
    spec: NetworkSpec, anvils: Mapping[ChainId, Anvil], secret: bytes, holdings: Holdings
) -> None:
    hub = spec.chain(HUB)
    token, vault = hub.tokens[0].address, contract(hub, "Vault")
    account = spec.account(BatchSender(anvils[HUB].rpc, HUB, secret).address)
    payer = BatchSender(anvils[HUB].rpc, HUB, anvils[HUB].key(0))
    await payer.send(
        BatchCall(
            token, encode_call("DevToken", "mint", payer.address, holdings.deposit), gas=200_000
        ),
        BatchCall(token, encode_call("DevToken", "approve", vault, holdings.deposit), gas=200_000),
        BatchCall(vault, encode_call("Vault", "deposit_for", account, token, holdings.deposit)),
    )
    for chain, value in holdings.positions.items():
        venue, perps = spec.chain(chain), contract(spec.chain(chain), "Perps")
        order = encode_call("Perps", "order", 0, ETH, units(value), False, 0)
        await BatchSender(anvils[chain].rpc, chain, secret).send(
            BatchCall(
                perps, encode_call("Perps", "request_credit", 0, holdings.credit), gas=500_000
            ),
            credit(venue, account, holdings.credit),
            credit(venue, spec.account(perps), 10 * holdings.credit),
            BatchCall(perps, order, gas=2_000_000),
        )
        await fill_orders(anvils[chain], venue, [account])


@asynccontextmanager
async def keeper_with(binary: Path, held: Holdings) -> AsyncIterator[OwnKeeper]:
    """Deploy a network, open the keeper's positions, and run its executor on forks."""
    async with chain_of(binary, HUB) as hub, chain_of(binary, VENUE) as venue:
        anvils, secret = {HUB: hub, VENUE: venue}, hub.key(5)
        spec = await deploy(anvils, tuple(held.positions))
        await _open(spec, anvils, secret, held)
        urls = {chain: anvil.url for chain, anvil in anvils.items()}
        async with fork_network(spec, urls, CACHE) as forks, trio.open_nursery() as nursery:
            await forks.fund_keeper(secret)
            keeper = OwnKeeper(forks, secret)
            nursery.start_soon(keeper.executor.run)
            with fail_after(90):
                yield keeper
            nursery.cancel_scope.cancel()
