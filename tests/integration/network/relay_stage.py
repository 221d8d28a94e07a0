"""A member's relayer and executor in front of real contracts."""

from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace

import trio
from coincurve import PrivateKey

from keeper.chain.evm.client import EvmChain
from keeper.chain.finality import DepthFinality
from keeper.chain.http import HttpRpc
from keeper.chain.index.watcher import Watcher
from keeper.common.crypto.merkle import merkle_root
from keeper.common.hashing import keccak
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import symbol
from keeper.contracts.calls import decision_call
from keeper.contracts.leaves import CREDIT_LEAF, TRANSFER_LEAF
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import Anvil
from keeper.devnet.protocols.multicall import install_multicall
from keeper.devnet.results import LEAF_USED_TOPIC, read_chain
from keeper.network.deploy.contract_calls import transaction
from keeper.network.deploy.contracts import NewMarket, deploy_chain, install_committee
from keeper.network.duties.authorization import Authorizations
from keeper.network.duties.relayer import DecisionRelayer
from keeper.settings.network import CONTRACTS, GENERATION_2, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.archive import Archive
from keeper.snapshot.decisions import Decision
from keeper.snapshot.derive import genesis
from keeper.snapshot.seals import SealedView
from keeper.snapshot.types import decision_leaves
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode, SenderRole
from tests.support.anvil import chain_of, resend_stuck_transactions
from tests.support.consensus.memory_log import MemoryLog
from tests.support.contracts import EPOCH, NETWORK, NEVER, USD, make_seal, members
from tests.support.models.snapshots import CHAIN, SPEC, setting
from tests.support.releases import version_3

KEY, PAYER = PrivateKey(keccak(b"group key")), keccak(b"payer")


class CountingRpc(HttpRpc):
    """Counts the calls by method."""

    def __init__(self, url):
        super().__init__(url)
        self.methods = Counter()

    async def batch(self, requests):
        self.methods.update(method for method, _ in requests)
        return await super().batch(requests)


@dataclass
class Stage:
    anvil: Anvil
    network: NetworkSpec
    wallet: BatchSender
    stack: AsyncExitStack
    nursery: trio.Nursery

    def decision(self, kind, name, *fields):
        contract = self.network.chain(CHAIN).contract(name)
        leaf = kind.leaf(NETWORK, EPOCH, CHAIN, contract, *fields, NEVER)
        return Decision(kind.name, CHAIN, contract, leaf, leaf, (*fields, NEVER), NEVER)

    def transfer(self, number, source=PAYER, dollars=1):
        token, to = self.network.chain(CHAIN).tokens[0].address, keccak(b"pool")
        return self.decision(TRANSFER_LEAF, "Vault", source, to, token, dollars * USD, number)

    def credit(self, number):
        return self.decision(CREDIT_LEAF, "Perps", keccak(bytes([number])), USD, 1)

    def seal(self, decisions):
        first = genesis(setting())
        state = replace(first.state, outstanding=tuple(decisions))
        header = replace(first.header, epoch=EPOCH, view=1, book_hash=state.hash())
        root = merkle_root(decision_leaves(NETWORK, header, decisions))
        self.snapshot = replace(
            first, header=header, state=state, decisions=tuple(decisions), root=root
        )
        self.archive = Archive(Store(":memory:"))
        self.archive.add(keccak(b"view"), self.snapshot, 1)
        self.archive.add_seal(1, make_seal(KEY, EPOCH, 1, root)[3:], 0)

    def call(self, decision):
        proven = SealedView(NETWORK, self.archive.get(1)).prove(decision.leaf)
        return decision_call(decision, proven.seal, proven.proof)

    async def member(self, clock=trio.current_time, me=0, size=1):
        """Start a member whose blocks never become final, and return its endpoint."""
        rpc = CountingRpc(self.anvil.url)
        chain = EvmChain(CHAIN, [rpc], DepthFinality(1_000), attempt_s=30, poll_s=0.05)
        self.stack.push_async_callback(chain.aclose)
        keys = {(CHAIN, SenderRole.SETTLEMENT): lambda: self.anvil.key(1 + me)}
        ledger = TransactionLedger(Store(":memory:"))
        executor = Executor(ledger, {CHAIN: chain}, Mode.LIVE, keys, poll_s=0.02)
        watchers = {CHAIN: Watcher(self.network.chain(CHAIN), chain)}
        proofs = Authorizations(self.network, self.archive, MemoryLog(), {}, executor)
        relayer = DecisionRelayer(
            self.network, proofs, executor, me, size, Metrics(), clock, watchers=watchers
        )
        for component in (executor, watchers[CHAIN], relayer):
            self.nursery.start_soon(component.run)
        await until(lambda: watchers[CHAIN].head)
        relayer.on_final(self.snapshot)
        return rpc, relayer

    async def executed(self, count):
        """Wait for so many decisions; return each transaction's gas and its number of them."""
        while True:
            facts = await read_chain(self.anvil.rpc, self.network.chain(CHAIN))
            used = Counter(it.transaction for it in facts.logs if it.topics[0] == LEAF_USED_TOPIC)
            if used.total() >= count:
                return [(facts.gas[sent], decisions) for sent, decisions in used.items()]
            await trio.sleep(0.1)


async def until(condition):
    while not condition():  # noqa: ASYNC110  it polls other components
        await trio.sleep(0.02)


@asynccontextmanager
async def stage(binary, *, has_multicall=True, is_older=False, hourly=10**13, version=None):
    async with chain_of(binary, CHAIN) as anvil, AsyncExitStack() as stack:
        if has_multicall:
            await install_multicall(anvil.rpc)
        wallet, parameters = BatchSender(anvil.rpc, CHAIN, anvil.key(0)), Parameters.devnet([CHAIN])
        spec = await deploy_chain(
            wallet, NETWORK, parameters, hub=True, venue=True, hourly=hourly, version=version,
            markets=[NewMarket(symbol("ETH-USD"), 3_000 * 10**8)], assets=[("USDC", 10**8)],
        )  # fmt: skip
        if is_older:
            spec = await version_3.redeploy(wallet, NETWORK, parameters, spec, hub=True)
            assert dict(spec.contracts).keys() <= set(CONTRACTS)  # network.json admits no others
        group_key = int.from_bytes(KEY.public_key.format()[1:])
        first = {"epoch": EPOCH, "group_key": group_key, "config": KEY.secret, "members": members()}
        if is_older:
            committee = spec.contract("Committee")
            await wallet.send(transaction("Committee", committee, "genesis", *first.values()))
        else:
            await install_committee({CHAIN: wallet}, [spec], **first)
        token, funds = spec.tokens[0].address, 1_000 * USD
        await wallet.send(
            transaction("DevToken", token, "mint", wallet.address, funds),
            transaction("DevToken", token, "approve", spec.vault, funds),
            transaction("Vault", spec.vault, "deposit_for", PAYER, token, funds),
        )
        network = replace(SPEC, id=NETWORK, chains=(spec,), generation=GENERATION_2)
        with trio.fail_after(120):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(resend_stuck_transactions, anvil)
                yield Stage(anvil, network, wallet, stack, nursery)
                nursery.cancel_scope.cancel()
