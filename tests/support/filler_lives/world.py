"""A network of two chains with CCTP, and one whole member that fills orders and routes its funds.

The operator's part follows the manual: `keeper bridge add`, and the sections of routing.md.
"""

# The member has no event to wait for.
# ruff: noqa: ASYNC110
from bisect import bisect_right
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from unittest.mock import patch

import trio

from keeper.bridges import known
from keeper.bridges.cctp.lane import MESSAGE_SENT_TOPIC
from keeper.common.abi import calldata, word
from keeper.common.hashing import type_hash
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.order import OnchainOrder, OrderTerms
from keeper.contracts.records.intents import OPEN_TOPIC, OpenOrder, decode_order
from keeper.contracts.releases import CURRENT_VERSION
from keeper.devnet import launch
from keeper.devnet.chains import AnvilSpec, free_port, run_anvil
from keeper.network.deploy.contract_calls import creation
from keeper.settings.editing import change_settings
from keeper.settings.keys import address_of
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address
from tests.support.anvil import pinned_anvil
from tests.support.faults import clock
from tests.support.faults.circle import Circle
from tests.support.faults.transport import Connection
from tests.support.finality_steps import ETHEREUM_STEPS
from tests.support.trader_lives import world as traders
from tests.support.trader_lives.chains import FINAL_S, LazyChain, hex_of
from tests.support.trader_lives.commands import commands_in_loop, keeper
from tests.support.virtual_devnet.rig import scratch_folder, start_of_step, virtual_keepers

CHAINS = traders.HUB, traders.FIRST_VENUE
USD = 10**6
BLOCK_S, TICK_S = 12, 12
FEED_S = 1_900
"""The time between two rounds of the feeds, whose prices do not change."""
SLOWER_POLLS_S = {
    "node.dashboard.overview.POLL_S": 60,
    "network.status.risk.REPORT_INTERVAL_S": 60,
    "network.duties.due_calls.sender.POLL_S": BLOCK_S,
    "node.policy_runtime.control.POLL_S": BLOCK_S,
    "node.policy_runtime.instance.POLL_S": BLOCK_S,
    "guard.background.TICK_S": 60,
    "guard.service.RELOAD_S": 60,
}
"""Loops that neither fill nor route. Each of their rounds costs CPU time."""
FILLED_TOPIC = type_hash("Filled(bytes32,bytes32,address,bytes32)")
ATTESTER = b"\x07" * 32
ATTESTATION_S = 20
"""Circle gives 8 to 20 s for a fast transfer."""


def _burns(chain: LazyChain, age_s: float) -> list[Any]:
    chain.catch_up()
    last = max(0, bisect_right(chain.times, clock.now() - age_s) - 1)
    query = {"fromBlock": "0x0", "toBlock": hex(last), "topics": ["0x" + MESSAGE_SENT_TOPIC.hex()]}
    return list(chain.call("eth_getLogs", query))


def _fail(cause: str) -> None:
    raise AssertionError(cause)


@dataclass(frozen=True, slots=True)
class Order:
    """An order for USDC. The user pays `amount + fee` µUSD, and `at_s` counts from the start."""

    at_s: float
    origin: ChainId
    destination: ChainId
    amount: int
    fee: int
    life_s: int


@dataclass(frozen=True, slots=True)
class SetUp:
    """The operator's choices.

    Args:
        funds: the µUSD of the settlement account on each of `CHAINS`.
        routing: a built-in policy's name or `FILE:Class`; None for no routing.
        sections: further settings, such as `{"policy": {"routing": {"max_security": 3}}}`.
    """

    funds: tuple[int, int]
    routing: str | None
    sections: Mapping[str, Any] = field(default_factory=dict)


class World(traders.World):
    """The network in the current directory."""

    account: bytes
    """The member's settlement account."""
    messenger: bytes
    began: float

    def __init__(self, chains: dict[ChainId, LazyChain]) -> None:
        super().__init__(traders.Setting(CURRENT_VERSION, pool_usd=0), chains)
        burns = (partial(_burns, chain) for chain in chains.values())
        self.circle, self.circle_port = Circle(ATTESTER, dict(enumerate(burns)), _fail), free_port()
        self.circle.delay_s = ATTESTATION_S
        self._user, self._rival = chains[CHAINS[0]].call("eth_accounts")[2:4]
        self._opened: dict[int, str] = {}
        """The transaction of each order, by its number."""

    @property
    def elapsed_s(self) -> float:
        """The time since the end of the set-up."""
        return clock.now() - self.began

    def balance(self, chain: ChainId) -> int:
        """Return the member's µUSD on a chain."""
        return self.chains[chain].read(self.tokens["USDC"], "balanceOf(address)", self.account)

    def gas_wei(self, chain: ChainId) -> int:
        """Return the settlement account's native tokens."""
        return int(self.chains[chain].call("eth_getBalance", hex_of(self.account), "latest"), 16)

    def set_gas(self, chain: ChainId, wei: int) -> None:
        """Replace the settlement account's native tokens."""
        self.chains[chain].call("anvil_setBalance", hex_of(self.account), hex(wei))

    def settler(self, chain: ChainId) -> bytes:
        """Return the contract that takes a chain's orders and fills."""
        return self.spec.chain(chain).contract("Intents") or b""

    def open(self, number: int, order: Order) -> None:
        """Open an order in its origin's next block."""
        token, paid = self.tokens["USDC"], order.amount + order.fee
        terms = OrderTerms(
            token, paid, word(token), order.amount, word(bytes.fromhex(self._user[2:])), bytes(32),
            order.destination, word(self.settler(order.destination)),
        )  # fmt: skip
        opened = OnchainOrder(int(clock.now()) + order.life_s, terms.encode())
        fields = opened.fill_deadline, opened.order_data_type, opened.order_data
        call = encode_call("Intents", "open", fields)
        self._opened[number] = self._pay(order.origin, self._user, paid, call)

    def opened(self, number: int, order: Order) -> OpenOrder | None:
        """Return an order as its origin has logged it, once it is mined."""
        receipt = self.chains[order.origin].call("eth_getTransactionReceipt", self._opened[number])
        for log in receipt["logs"] if receipt else ():
            if log["topics"][0] == hex_of(OPEN_TOPIC):
                order_id, data = (bytes.fromhex(it[2:]) for it in (log["topics"][1], log["data"]))
                return decode_order(order.origin, order_id, data)
        return None

    def fill_as_rival(self, number: int, order: Order) -> None:
        """Let a rival fill an order. Its transaction reverts if the order is filled already."""
        opened, payee = self.opened(number, order), word(bytes.fromhex(self._rival[2:]))
        assert opened is not None
        call = calldata("fill(bytes32,bytes,bytes)", opened.id, opened.data, payee)
        self._pay(order.destination, self._rival, order.amount, call)

    def _pay(self, chain: ChainId, sender: str, amount: int, call: bytes) -> str:
        node, token, settler = self.chains[chain], self.tokens["USDC"], self.settler(chain)
        node.send(
            token, calldata("mint(address,uint256)", bytes.fromhex(sender[2:]), amount), sender
        )
        node.send(token, calldata("approve(address,uint256)", settler, amount), sender)
        return node.send(settler, call, sender)

    def own_fills(self) -> dict[bytes, int]:
        """Return when the member filled each order, by its id."""
        return {
            bytes.fromhex(log["topics"][1][2:]): chain.times[int(log["blockNumber"], 16)]
            for chain in self.chains.values()
            for log in chain.logs(
                self.settler(chain.id), FILLED_TOPIC, None, None, word(self.account)
            )
        }

    def unpaid(self) -> set[bytes]:
        """Return the member's fills whose payment is still locked on their origin."""
        topic = type_hash("Closed(bytes32,address,uint256)")
        logs = (log for at in CHAINS for log in self.chains[at].logs(self.settler(at), topic))
        return self.own_fills().keys() - {bytes.fromhex(log["topics"][1][2:]) for log in logs}

    async def restart(self, *, is_killed: bool = False, down_s: float = 0) -> None:
        """Stop or kill the member, and start it again."""
        if is_killed:
            self.member.kill()
        await self.member.stop()
        await trio.sleep(down_s)
        await self.member.start()

    async def run_feeds(self) -> None:
        """Publish the unchanged prices."""
        while True:
            await trio.sleep(FEED_S)
            self.publish()

    async def set_up(self, choices: SetUp) -> None:
        """Deploy and found the network, and set the member up as a filler."""
        await self._create_tokens_and_feeds()
        await self._deploy_cctp()
        await trio.sleep(FINAL_S)  # the deployment measures the chains
        await self._deploy()
        self.cluster.litecoin_daemons = []
        launch.make_home(self.cluster, self.member, ())
        assert self.member.keys is not None
        self.account = role_address(self.member.keys.operator, SenderRole.SETTLEMENT)
        await launch.fund(self.cluster, [self.member])
        await launch.join(self.cluster, [self.member])
        for chain, funds in zip(CHAINS, choices.funds, strict=True):
            self.mint(chain, "USDC", self.account, funds)
        self._jump(FINAL_S)
        await self.member.start()
        record = self.member.home / "keys" / "recovery-1.bin"
        with trio.fail_after(traders.MAX_START_S):
            while not record.exists():
                await trio.sleep(2)
        await keeper(f"network found net.toml --key founder.key --record {record} --yes")
        await self.member.stop()
        await self._configure(choices)
        self._jump(traders.HOUR_S)
        await self.member.start()
        self.began = clock.now()

    async def _deploy_cctp(self) -> None:
        """Deploy the stand-in for Circle's contracts, which has one address on both chains."""
        for domain, chain in enumerate(self.chains.values()):
            contract = creation("DevCctp", domain, self.tokens["USDC"], address_of(ATTESTER))
            sent = chain.send(None, contract.data)
            await trio.sleep(chain.block_s)
            receipt = chain.call("eth_getTransactionReceipt", sent)
            self.messenger = bytes.fromhex(receipt["contractAddress"][2:])
            link = encode_call(
                "DevCctp", "addRemoteTokenMessenger", 1 - domain, word(self.messenger)
            )
            chain.send(self.messenger, link)

    async def _configure(self, choices: SetUp) -> None:
        policies = {"filling": "filling"} | (
            {"routing": choices.routing} if choices.routing else {}
        )
        change_settings(self.member.home, {"policies": policies, **choices.sections})
        usdc = {"USDC": hex_of(self.tokens["USDC"])}
        chains = {
            str(chain): {"name": f"chain-{chain}", "cctp": {"domain": domain}, "tokens": usdc}
            for domain, chain in enumerate(CHAINS)
        }
        contracts = dict.fromkeys(("messenger", "transmitter"), hex_of(self.messenger))
        service = f"http://127.0.0.1:{self.circle_port}"
        with patch.dict(known.table(), chains=chains, cctp=contracts):
            await keeper(f"bridge add --service {service} --home {self.member.home}")


@asynccontextmanager
async def _built(choices: SetUp) -> AsyncIterator[World]:
    async with AsyncExitStack() as stack:
        chains = {}
        for chain in CHAINS:
            spec = AnvilSpec(chain, no_mining=True, history=traders.STATES)
            anvil = await stack.enter_async_context(run_anvil(pinned_anvil(), spec))
            chains[chain] = LazyChain(anvil, BLOCK_S)
            await anvil.rpc.aclose()  # its connections bypass the `LazyChain`
            anvil.rpc = type(anvil.rpc)(anvil.url)
        world, open_stream = World(chains), trio.open_tcp_stream
        answers = {chain.anvil.port: chain.answer for chain in chains.values()}
        answers[world.circle_port] = world.circle.answer

        async def connect(host: str, port: int, **options: Any) -> trio.abc.Stream:
            if port in answers:
                return Connection(lambda request: lambda: answers[port](request), traders.LATENCY_S)
            return await open_stream(host, port, **options)

        stack.enter_context(patch("trio.open_tcp_stream", connect))
        stack.enter_context(commands_in_loop())
        await world.set_up(choices)
        stack.push_async_callback(launch.stop_keepers, world.cluster)
        nursery = await stack.enter_async_context(trio.open_nursery())
        nursery.start_soon(world.run_feeds)
        yield world
        nursery.cancel_scope.cancel()


def run_in_world[T](choices: SetUp, story: Callable[[World], Awaitable[T]]) -> T:
    """Build a world in a temporary directory, and return the result of a story in it."""

    async def main() -> T:
        async with _built(choices) as world:
            return await story(world)

    with (
        scratch_folder(),
        patch.multiple(traders, VENUES=CHAINS[1:], TICK_S=TICK_S),
        ExitStack() as polls,
        virtual_keepers(start_s=start_of_step(ETHEREUM_STEPS), has_sandbox=False) as virtual,
    ):
        for name, seconds in SLOWER_POLLS_S.items():
            polls.enter_context(patch(f"keeper.{name}", seconds))
        return trio.run(main, clock=virtual)
