"""Members relay transfers and credits to the real contracts, in batches where a chain allows it."""

from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace

import pytest
import trio
from coincurve import PrivateKey

from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.multicall import MULTICALL3
from keeper.chain.finality import DepthFinality
from keeper.chain.http import HttpRpc
from keeper.chain.index.watcher import Watcher
from keeper.chain.port import Call
from keeper.chain.reads import read
from keeper.common.abi import calldata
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
from keeper.network.duties.batches import MAX_CALLS, aggregate3
from keeper.network.duties.relayer import DecisionRelayer
from keeper.settings.network import CONTRACTS, GENERATION_2, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.archive import Archive
from keeper.snapshot.decisions import Decision
from keeper.snapshot.derive import decision_leaves, genesis
from keeper.snapshot.seals import SealedView
from keeper.transactions.calls import BatchCall
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode, SenderRole
from tests.support.anvil import anvil_binary, chain_of, resend_stuck_transactions  # noqa: F401
from tests.support.consensus.memory_log import MemoryLog
from tests.support.contracts import EPOCH, NETWORK, NEVER, USD, make_seal, members
from tests.support.models.snapshots import CHAIN, SPEC, setting
from tests.support.releases import version_3

pytestmark = pytest.mark.anvil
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


@pytest.mark.parametrize("is_older", [False, True])
async def test_a_call_that_fails_is_left_out_of_its_batch(anvil_binary, is_older):  # noqa: F811
    async with stage(anvil_binary, is_older=is_older) as it:
        unfunded = it.transfer(0, source=keccak(b"nobody"))
        it.seal([unfunded, *map(it.transfer, range(1, 40)), *map(it.credit, range(20))])
        await it.member()
        assert sorted(count for _, count in await it.executed(59)) == [28, MAX_CALLS - 1]


async def test_a_batch_saves_a_third_of_a_transfers_gas(anvil_binary):  # noqa: F811
    gas = []
    for has_multicall, transactions in ((False, MAX_CALLS), (True, 1)):
        async with stage(anvil_binary, has_multicall=has_multicall) as it:
            it.seal(list(map(it.transfer, range(MAX_CALLS))))
            await it.member()
            sent = await it.executed(MAX_CALLS)
            assert len(sent) == transactions
            gas.append(sum(used for used, _ in sent))
    assert gas[0] >= 1.5 * gas[1]


async def test_later_batches_need_no_estimate(anvil_binary):  # noqa: F811
    async with stage(anvil_binary) as it:
        it.seal(list(map(it.transfer, range(10 * MAX_CALLS))))
        rpc, _ = await it.member()
        assert len(await it.executed(10 * MAX_CALLS)) == 10
        assert rpc.methods["eth_estimateGas"] < 10


async def test_decisions_go_alone_if_another_contract_has_the_address(anvil_binary):  # noqa: F811
    async with stage(anvil_binary, has_multicall=False) as it:
        await it.anvil.rpc.call("anvil_setCode", ["0x" + MULTICALL3.hex(), "0x5f5ffd"])
        await it.anvil.mine()
        it.seal(list(map(it.transfer, range(3))))
        await it.member()
        assert len(await it.executed(3)) == 3


async def test_calls_that_run_out_of_gas_in_a_mined_batch_are_sent_alone(anvil_binary):  # noqa: F811
    """A rival fills the hourly limit first. Each transfer is then queued, at thrice the gas."""
    async with stage(anvil_binary, hourly=100 * USD) as it:
        transfers, large = list(map(it.transfer, range(8))), it.transfer(99, dollars=100)
        it.seal([*transfers, large])
        it.snapshot = replace(
            it.snapshot, state=replace(it.snapshot.state, outstanding=tuple(transfers))
        )
        await it.anvil.rpc.call("evm_setAutomine", [False])
        rival = it.call(large)
        (raw,) = await it.wallet.sign([BatchCall(rival.to, rival.data, gas=500_000)])
        await it.anvil.rpc.call("eth_sendRawTransaction", [raw])
        await it.member()
        while int((await it.anvil.rpc.call("txpool_status"))["pending"], 16) < 2:  # noqa: ASYNC110
            await trio.sleep(0.02)
        await it.anvil.mine()
        await it.anvil.rpc.call("evm_setAutomine", [True])
        _, (_, batched), *alone = await it.executed(9)
        assert 0 < batched < len(transfers)
        assert [count for _, count in alone] == [1] * (len(transfers) - batched)


async def test_decisions_that_await_finality_are_not_simulated(anvil_binary):  # noqa: F811
    async with stage(anvil_binary) as it:
        decisions = [it.transfer(number) for number in range(100)]
        others = [one for one in decisions if int.from_bytes(one.leaf[:4]) % 2 == 0]
        it.seal(others)
        batch = aggregate3([it.call(one) for one in others], may_fail=False)
        await it.wallet.send(BatchCall(MULTICALL3, batch))
        ahead_s = 0
        rpc, _ = await it.member(lambda: trio.current_time() + ahead_s, me=1, size=2)
        ahead_s = 40
        await until(lambda: rpc.methods["eth_getLogs"])
        await trio.sleep(0.5)
        assert not rpc.methods["eth_estimateGas"]


async def test_the_stand_in_answers_the_reads_of_an_endpoint_without_overrides(anvil_binary):  # noqa: F811
    async with chain_of(anvil_binary) as anvil:
        await install_multicall(anvil.rpc)
        await anvil.mine()
        chain, account = EvmChain(anvil.chain, [anvil.rpc]), BatchSender.account(anvil.key(0))
        views = ("getBlockNumber()", "getCurrentBlockTimestamp()", "getBasefee()", "unknown()")
        calls = [Call(MULTICALL3, calldata(view)) for view in views]
        calls.append(Call(MULTICALL3, calldata("getEthBalance(address)", account)))
        got = await read(chain, calls, balances=[account])
        numbers = [int.from_bytes(result.output) if result.ok else None for result in got.results]
        assert numbers == [got.number, got.timestamp, got.base_fee, None, *got.balances]
