"""The base of the stories in which a borrower runs `keeper guard` commands in place of the node.

The user repeats a command that fails or names a part that it could not read. A command must never
deny or omit a loan or funds without naming such a part, report a success that the chains do not
show, or send a transaction twice. No command promises finality, so the user also repeats one whose
effect a reorg has undone, when a later command says so.
"""

import io
import re
from abc import abstractmethod
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import trio
from msgspec import json

from keeper.common.storage.store import Store
from keeper.devnet.contract_harness import automining
from keeper.guard.orders import calls
from keeper.guard.orders.model import Order, SignedProtectOrder
from keeper.guard.orders.typed_data import digest
from keeper.guard.store import GuardStore
from tests.support.anvil import pinned_anvil
from tests.support.chains.base_arbitrum_chains import ARBITRUM, BASE, staged
from tests.support.faults.chain import ARBITRUM_RULES, BASE_RULES, SignedTransaction, WorldChain
from tests.support.faults.owner import Wallet, is_mined
from tests.support.faults.services import Service
from tests.support.faults.stories.loans import OWNER, raw
from tests.support.faults.story import REPEAT_S, CommandStory, Truth, invoke
from tests.support.faults.transport import HttpRequest, json_reply
from tests.support.faults.world import World
from tests.support.guard.orders import delegate_to_metamask
from tests.support.protocols.lending import ETHER, USD

AAVE = "--venue=aave_v3@base"
_DENIAL = re.compile(
    "no loan|owes nothing|has no funds|no token or vault|has no shares|has no gas|has no collateral"
    "|has no debt|no helper contract|does not exist on|not the owner's"
)
_GAP = re.compile("not searched", re.IGNORECASE)
_COMPLETE = re.compile("sent: |already pending: |Under guard|whether the helper contract exists")
"""A failed run with this text has done most of its work, and then reported a fault."""
Orders = list[SignedProtectOrder[Order]]


@dataclass(frozen=True, slots=True)
class Step:
    """One command of a story.

    Args:
        words: what follows `keeper guard`, or a function that returns it.
        lack: takes the command's output, and returns what the command has not done.
        prints: the command is to print requests, which the wallet answers before `lack` is called.
        refusal: the command is to fail with this text.
        is_undone: returns whether the command's effect is missing from the chain.
    """

    words: Sequence[str] | Callable[[], Sequence[str]]
    lack: Callable[[str], str] = lambda _: ""
    prints: bool = False
    refusal: str = ""
    is_undone: Callable[[], object] = bool


class OwnerCommands(CommandStory):
    """The borrower is an EIP-7702 account, with a loan at Aave and the borrowed USDC on Base."""

    incident_at_s = 2.0
    lasts_s: float
    """How long the commands take without faults."""
    chain_names: tuple[str, ...] = ("base",)
    """The chains of the home."""
    keeper_sends = 1
    """How often a command may call one function from the keeper's accounts."""
    true_denial = ""
    """What a command may say of this borrower, although it would be false of the others."""

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Open the loans, and create the home."""
        stage = self.stage = await stack.enter_async_context(staged(pinned_anvil(), mined=False))
        harness, self.world, self.outside_s = stage.harnesses[BASE], world, self.lasts_s + REPEAT_S
        self.owner, self.home = harness.accounts[OWNER], world.machine.home
        async with automining(harness.anvil), automining(stage.harnesses[ARBITRUM].anvil):
            await delegate_to_metamask(harness, OWNER)
            await self.deploy(stack)
        self.chains: dict[int, WorldChain] = {}
        self.wallet = Wallet(self.owner, harness.anvil.key(OWNER), self.chains)
        self._endpoints = []
        places = (BASE, BASE_RULES), (ARBITRUM, ARBITRUM_RULES)
        for name, (number, rules) in zip(self.chain_names, places, strict=False):
            chain = self.chains[number] = world.add_chain(stage.harnesses[number].anvil, rules)
            self._endpoints.append(f"--rpc={name}={world.add_endpoint(name, chain)}")
            world.services[name].on_attempt = partial(self._note_attempt, chain)
        circle = Service("circle", lambda _: json_reply({}, 503), answers_matter=False)
        stage.service = world.add_service(circle)
        await self.create_home(self.home)
        key = self.home.parent / "owner.key"
        key.touch(0o600)
        key.write_text(self.wallet.key.hex())
        self.key, self.browser = f"--key={key}", ("--browser", f"--port={world.machine.http_port}")
        stack.enter_context(patch("webbrowser.open"))
        self._attempts: dict[SignedTransaction, WorldChain] = {}
        self._left, self._finished = list(await self.steps()), list[Step]()
        self._forget_transactions()
        await world.machine.command("guard", "list")  # imports the commands before the fork
        self.replace_node(world)

    async def deploy(self, stack: AsyncExitStack) -> None:
        """Deploy contracts and open the loans, while anvil mines each transaction."""
        stage = self.stage
        await stage.aave.borrow(self.owner, stage.weth, 10 * ETHER, stage.usdc[BASE], 12_000 * USD)

    @abstractmethod
    async def steps(self) -> Sequence[Step]:
        """Run the commands that come before the story, and return those of the story."""

    async def create_home(self, home: Path) -> None:
        options = "--standalone", "--quick-keys", "--mode=live"
        await self.world.machine.command("init", str(home), *options, *self._endpoints)
        if ARBITRUM in self.chains:
            self.stage.localize(home)

    async def guard(self, *words: str) -> str:
        """Run `keeper guard` before the story, and return its output."""
        return await self.world.machine.command("guard", *words)

    def _note_attempt(self, chain: WorldChain, request: HttpRequest) -> None:
        if b"eth_sendRawTransaction" in request.body:
            self._attempts[SignedTransaction.decode(json.decode(request.body)["params"][0])] = chain

    async def use(self) -> None:
        world = self.world
        while self._left:
            if not await self._run(self._left[0]):
                await trio.sleep(REPEAT_S)
                continue
            self._finished.append(self._left.pop(0))
            if self._finished[-1].prints:
                continue
            if world.are_aimed_faults_over():  # the later commands would show nothing new
                self._left.clear()

    async def _invoke(self, words: Sequence[str]) -> tuple[str, bool]:
        """Run `keeper guard`, and return its output and whether it failed."""
        output = io.StringIO()
        async with trio.open_nursery() as nursery:
            if "--browser" in words:
                nursery.start_soon(self.wallet.visit, self.world.network, output)
            failed = await invoke(self.world, ["guard", *words], output)
            nursery.cancel_scope.cancel()
        return output.getvalue(), failed

    async def _run(self, step: Step) -> bool:
        """Run a command, judge it, and return whether it has done everything."""
        words = step.words() if callable(step.words) else step.words
        if words[0] == "revoke":  # each run revokes anew
            self._forget_transactions()
        self.output, failed = await self._invoke(words)
        name, text = words[0], " ".join(self.output.split())
        self.world.show_output(f"{name}: {text}")
        has_gap = bool(_GAP.search(text))
        denial = _DENIAL.search(text.replace(self.true_denial, ""))
        if denial and self._is_undetectable() and (undone := self._undone()):
            self._left[:0] = undone
        elif denial and not has_gap:
            self.unsafe = f"{name} says: {denial.string[max(denial.start() - 40, 0) :][:200]}"
        if printed := '"requests":' in text:
            await self.wallet.follow(self.printed()["requests"])
        self._check_repeats(name)
        if not (failed or printed):
            self._forget_transactions()
        if failed and _COMPLETE.search(text):
            self.extra_runs += 1
        if failed or (printed and not step.prints):
            return bool(step.refusal) and step.refusal in text
        lack = "it does not refuse" if step.refusal else step.lack(text)
        if lack and self._is_undetectable():
            self.extra_runs += 1
        elif lack and not has_gap:
            self.unsafe = f"{name} succeeds, but {lack}"
        return not lack

    def _undone(self) -> list[Step]:
        """Return the finished steps from the first whose effect is gone, and forget them."""
        for at, step in enumerate(self._finished):
            if step.is_undone():
                self._finished, undone = self._finished[:at], self._finished[at:]
                return undone
        return []

    def printed(self) -> Any:
        """Return the JSON that the last command has printed after its notes."""
        return json.decode(self.output.splitlines()[-1])

    def _is_undetectable(self) -> bool:
        """Return whether a fault has emptied a list of logs, or has undone a mined transaction."""
        return self.world.has_struck("reorg") or self.world.has_struck("empty-list", "eth_getLogs")

    def _check_repeats(self, name: str) -> None:
        """Check the transactions since the last success."""
        sent = Counter(
            (one.sender, f"0x{one.data[:4].hex()} to {one.to} on {chain.id}")
            for one, chain in (self._attempts | self.wallet.sent).items()
            if is_mined(chain, one.hash)
        )
        for (sender, call), count in sent.items():
            if count > (1 if sender == self.owner.lower() else self.keeper_sends):
                self.unsafe = f"{name} has sent {call} {count} times"

    def _forget_transactions(self) -> None:
        self._attempts.clear()
        self.wallet.sent.clear()

    def store(self, home: Path | None = None) -> closing[GuardStore]:
        """Open the guard's database for reading, which also works while the disk is full."""
        return closing(GuardStore(Store((home or self.home) / "guard.db", read_only=True)))

    def orders(self, home: Path | None = None) -> Orders:
        with self.store(home) as store:
            return [signed for some in store.signed_orders().values() for signed in some]

    def _standing(self, signed: SignedProtectOrder[Order]) -> list[int]:
        """Return whether the contract takes an order for cancelled, and whether for signed."""
        terms, contract = signed.order.terms, "0x" + calls.contract_address().hex()
        values = terms.owner, terms.epoch, digest(signed.order), signed.signature
        standing = "standing(address,uint256,bytes32,bytes)"
        return self.chains[terms.chain].read(contract, standing, *values)[:2]

    def allowance(self, order: Order) -> int:
        """Return the allowance that an order uses, or Morpho's authorization as 0 or 1."""
        parties, call = (raw(self.owner), calls.contract_address()), calls.approval_call(order, 0)
        name = "allowance" if call.to == order.terms.funds.approved_token else "isAuthorized"
        return self.chains[call.chain].read(call.to, f"{name}(address,address)", *parties)[0]

    def lack_of_orders(self, count: int) -> str:
        """Return why the home does not have so many orders that its keeper can execute."""
        if len(stored := self.orders()) != count:
            return f"{len(stored)} orders are stored"
        for signed in stored:
            terms = signed.order.terms
            if terms.owner != raw(self.owner):  # the keeper approves its own funds in a rescue
                continue
            if self._standing(signed) != [0, 1] or not self.allowance(signed.order):
                return "an order is cancelled, is not signed or has no allowance"
            if not all(self.chains[terms.chain].balance(one) for one in terms.executors[:1]):
                return "the keeper has received no gas"
        return ""

    def lack_of_cancellation(self, orders: Orders) -> str:
        """Return why some orders are not cancelled."""
        is_left = any(self._standing(signed)[:1] != [1] for signed in orders)
        return "an earlier order is still valid" if is_left else ""

    def lack_of_revocation(self, orders: Orders) -> str:
        """Return why some orders are not cancelled, or their allowances are not removed."""
        is_left = any(self.allowance(signed.order) for signed in orders)
        return self.lack_of_cancellation(orders) or "an allowance is left" * is_left

    def truth(self, world: World) -> Truth:
        return Truth(not self._left, unsafe=self.unsafe)
