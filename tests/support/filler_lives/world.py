"""A network of two chains with CCTP, and one whole member that fills orders and routes its funds.

The operator's part follows the manual: `keeper bridge add`, and the sections of routing.md.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any
from unittest.mock import patch

import trio

from keeper.bridges import known
from keeper.chain.evm.codec import to_hex
from keeper.common.abi import calldata, word
from keeper.common.hashing import type_hash
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.order import OnchainOrder, OrderTerms
from keeper.contracts.records.intents import OPEN_TOPIC, OpenOrder, decode_order
from keeper.contracts.releases import CURRENT_VERSION
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import free_port, mnemonic_key
from keeper.network.deploy.contract_calls import creation, transaction
from keeper.settings.editing import change_settings
from keeper.settings.keys import address_of
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address
from tests.support.faults import clock
from tests.support.faults.circle import Circle
from tests.support.trader_lives import world as traders
from tests.support.virtual_devnet.anvils import serve
from tests.support.virtual_devnet.commands import keeper
from tests.support.virtual_devnet.planned import HOUR_S, run_planned

CHAINS = traders.HUB, traders.FIRST_VENUE
USER, RIVAL = (address_of(mnemonic_key(index)) for index in (2, 3))
BLOCK_S, TICK_S = 12, 12
FEED_S = 1_900
"""The time between two rounds of the feeds, whose prices do not change."""
SLOWER_POLLS_S = {
    "devnet.cluster.POLL_S": 2,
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
    tick_s = TICK_S

    def __init__(self, choices: SetUp) -> None:
        super().__init__(traders.Setting(CURRENT_VERSION, pool_usd=0), CHAINS[1:])
        self._choices = choices
        self._opened: dict[int, int] = {}
        """The place of each order among those of its origin, by its number."""
        self._counts = Counter[ChainId]()

    @property
    def elapsed_s(self) -> float:
        """The time since the end of the set-up."""
        return clock.now() - self.began

    def balance(self, chain: ChainId) -> int:
        return self.chains[chain].read(self.tokens["USDC"], "balanceOf(address)", self.account)[0]

    def gas_wei(self, chain: ChainId) -> int:
        """Return the settlement account's native tokens."""
        return int(self.chains[chain].call("eth_getBalance", to_hex(self.account), "latest"), 16)

    def set_gas(self, chain: ChainId, wei: int) -> None:
        """Replace the settlement account's native tokens."""
        self.chains[chain].set_balance(self.account, wei)

    def settler(self, chain: ChainId) -> bytes:
        """Return the contract that takes a chain's orders and fills."""
        return self.contract(chain, "Intents")

    def open(self, number: int, order: Order) -> None:
        """Open an order in its origin's next block."""
        token, paid = self.tokens["USDC"], order.amount + order.fee
        terms = OrderTerms(
            token, paid, word(token), order.amount, word(USER), bytes(32),
            order.destination, word(self.settler(order.destination)),
        )  # fmt: skip
        opened = OnchainOrder(int(clock.now()) + order.life_s, terms.encode())
        fields = opened.fill_deadline, opened.order_data_type, opened.order_data
        call = encode_call("Intents", "open", fields)
        self._pay(order.origin, USER, paid, call)
        self._opened[number] = self._counts[order.origin]
        self._counts[order.origin] += 1

    def opened(self, number: int, order: Order) -> OpenOrder | None:
        """Return an order as its origin has logged it, once it is mined."""
        orders = []
        for log in self.chains[order.origin].events(self.settler(order.origin), OPEN_TOPIC):
            order_id, data = (bytes.fromhex(it[2:]) for it in (log["topics"][1], log["data"]))
            orders.append(decode_order(order.origin, order_id, data))
        own = [one for one in orders if one and one.user == USER]
        return own[self._opened[number]] if self._opened[number] < len(own) else None

    def fill_as_rival(self, number: int, order: Order) -> None:
        """Let a rival fill an order. Its transaction reverts if the order is filled already."""
        opened, payee = self.opened(number, order), word(RIVAL)
        assert opened is not None
        call = calldata("fill(bytes32,bytes,bytes)", opened.id, opened.data, payee)
        self._pay(order.destination, RIVAL, order.amount, call)

    def _pay(self, chain: ChainId, sender: bytes, amount: int, call: bytes) -> None:
        node, settler = self.chains[chain], self.settler(chain)
        node.send(sender, self.tokens["USDC"], "mint(address,uint256)", sender, amount)
        node.send(sender, self.tokens["USDC"], "approve(address,uint256)", settler, amount)
        node.send(sender, settler, call)

    def own_fills(self) -> dict[bytes, int]:
        """Return when the member filled each order, by its id."""
        return {
            bytes.fromhex(log["topics"][1][2:]): chain.time_of(log)
            for chain in self.chains.values()
            for log in chain.events(
                self.settler(chain.id), FILLED_TOPIC, None, None, word(self.account)
            )
        }

    def unpaid(self) -> set[bytes]:
        """Return the member's fills whose payment is still locked on their origin."""
        topic = type_hash("Closed(bytes32,address,uint256)")
        logs = (log for at in CHAINS for log in self.chains[at].events(self.settler(at), topic))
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

    async def found(self) -> None:
        """Found the network, and set the member up as a filler."""
        await self._deploy_cctp()
        await self.enrol(self.members)
        assert self.member.keys is not None
        self.account = role_address(self.member.keys.operator, SenderRole.SETTLEMENT)
        for chain, funds in zip(CHAINS, self._choices.funds, strict=True):
            self.mint(chain, "USDC", self.account, funds)
        await self.register_key()
        await self._configure(self._choices)
        self._jump(HOUR_S)
        await self.member.start()
        self.began = clock.now()

    async def _deploy_cctp(self) -> None:
        """Deploy the stand-in for Circle's contracts, which has one address on both chains."""
        for domain, chain in enumerate(CHAINS):
            wallet = BatchSender(self.anvils[chain].rpc, chain, mnemonic_key(4))
            contract = creation("DevCctp", domain, self.tokens["USDC"], address_of(ATTESTER))
            self.messenger = (await wallet.send(contract))[0].contract or b""
            link = "addRemoteTokenMessenger", 1 - domain, word(self.messenger)
            await wallet.send(transaction("DevCctp", self.messenger, *link))
        self.circle = Circle(ATTESTER, dict(enumerate(self.chains.values())), _fail)
        self.circle.delay_s = ATTESTATION_S

    async def _configure(self, choices: SetUp) -> None:
        policies = {"filling": "filling"} | (
            {"routing": choices.routing} if choices.routing else {}
        )
        change_settings(self.member.home, {"policies": policies, **choices.sections})
        usdc = {"USDC": to_hex(self.tokens["USDC"])}
        chains = {
            str(chain): {"name": f"chain-{chain}", "cctp": {"domain": domain}, "tokens": usdc}
            for domain, chain in enumerate(CHAINS)
        }
        contracts = dict.fromkeys(("messenger", "transmitter"), to_hex(self.messenger))
        serve(port := free_port(), self.circle.answer, self.latency_s)
        service = f"http://127.0.0.1:{port}"
        with patch.dict(known.table(), chains=chains, cctp=contracts):
            await keeper(f"bridge add --service {service} --home {self.member.home}")


def run_in_world[T](choices: SetUp, story: Callable[[World], Awaitable[T]]) -> T:
    """Build a world in a temporary directory, and return the result of a story in it."""
    with ExitStack() as polls:
        for name, seconds in SLOWER_POLLS_S.items():
            polls.enter_context(patch(f"keeper.{name}", seconds))
        return run_planned(World(choices), lambda world: world.play(story))
