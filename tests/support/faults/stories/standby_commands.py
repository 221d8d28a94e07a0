"""A borrower runs the commands of `keeper guard standby`, and `keeper portfolio --network`.

The commands run in place of the node, and the user repeats one that fails or names a part that it
could not read. No command may report what the chains do not show, lock twice, or say that a keeper
is on duty when none is. The locks are on the hub, and the loans on the other chain. A stand-in for
the keepers takes every duty and releases every cancelled lock.
"""

import io
import json
import os
from abc import abstractmethod
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, redirect_stderr, redirect_stdout
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import trio

from keeper.cli import portfolio
from keeper.common.abi import calldata
from keeper.common.chains.facts import FACTS
from keeper.common.errors import FlowkeeperError
from keeper.contracts import encode_call, standby
from keeper.contracts.leaves import STANDBY_WITHDRAWAL
from keeper.contracts.standby import Lock, StandbyProgress, StandbyTerms
from keeper.devnet.cluster import Cluster
from keeper.devnet.contract_harness import automining
from keeper.devnet.protocols.aave import deploy_aave
from keeper.devnet.protocols.lending import deploy_lending
from keeper.settings import network
from keeper.settings.parameters import Parameters
from keeper.snapshot.queries.objects import KeeperCapacity, SealedDuty, SealedStandby
from keeper.trader.connection.session import hex_of
from tests.support.anvil import chain_of, pinned_anvil
from tests.support.chains.base_arbitrum_chains import ARBITRUM, BASE
from tests.support.chains.trader_chains import HUB, VENUE, deploy_network
from tests.support.contracts import NETWORK, voted
from tests.support.faults import clock
from tests.support.faults.catalog import ANY
from tests.support.faults.chain import ARBITRUM_RULES, BASE_RULES
from tests.support.faults.services import Service
from tests.support.faults.story import CommandStory, Truth
from tests.support.faults.transport import HttpReply, HttpRequest, json_reply
from tests.support.faults.world import World
from tests.support.in_process import run_client, todays_program
from tests.support.protocols.aave_vault import deploy_stata, save
from tests.support.protocols.lending import CACHE, E8, ETHER, USD
from tests.support.protocols.morpho import deploy_morpho

REPEAT_S = 30.0
FINAL_S = 7
"""The stand-in acts on a lock or a cancellation of this age, which no reorg undoes."""
BUDGET, PENALTY_WEI = 5_000, ETHER // 10
Judge = Callable[[Any], bool]
"""Takes a command's output or its error, and returns whether the user is content."""


class StandbyCommands(CommandStory):
    """The owner has a loan at Aave and one at Morpho, and USDC and a vault's shares on the hub."""

    incident_at_s = 6.0
    outside_s = REPEAT_S + 25
    """The user waits before a repeat, and the commands take at most 25 s."""
    skipped_s = 0
    """The time that passes between the earlier orders and the story."""

    @abstractmethod
    async def prepare(self) -> list[tuple[str, Judge]]:
        """Lock the earlier orders, and return the user's commands."""

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Deploy the contracts, open the loans, and lock earlier orders on another machine."""
        self._world, keeper, folder = world, world.machine, world.machine.home.parent
        anvils = {
            chain: await stack.enter_async_context(chain_of(pinned_anvil(), chain))
            for chain in (HUB, VENUE)
        }
        await deploy_network(list(anvils.values()), folder)
        spec = self._spec = network.load(folder / "network.json")
        cluster = Cluster(folder, anvils, spec, Parameters.decode(spec.parameters), {})
        lending = await deploy_lending(cluster, CACHE, {"owner.key": 1_245_000})
        owner, usdc, harness = lending.owners["owner.key"], lending.hub_usdc, lending.aave.harness
        async with automining(harness.anvil), automining(anvils[HUB]):
            morpho = await deploy_morpho(harness, lending.usdc, lending.weth, 80_000 * USD, CACHE)
            await morpho.price(ETHER, 3_000 * USD)
            await morpho.borrow(owner, 10 * ETHER, 15_000 * USD)
            pool = await deploy_aave(usdc.chain, CACHE)
            await pool.list_reserve(usdc, await usdc.chain.feed(E8), (7_500, 7_800, 10_450))
            vault = await deploy_stata(pool, usdc, CACHE)
            await save(vault, usdc, 50_000 * USD, owner)
        self._owner, self._admin = owner, harness.deployer
        self._contracts = [hex_of(chain.contract("Standby") or b"") for chain in spec.chains]
        self._bonds = hex_of(spec.chain(HUB).contract("Bonds") or b"")
        self._aave = f"{BUDGET} --venue={lending.venue}"
        market = f"{VENUE}:{morpho.blue.address}/{hex_of(morpho.id)}"
        self._morpho = f"{BUDGET} --venue={market} --vault={vault.address}"
        self._options = f"--network={folder}", f"--key={folder / 'owner.key'}", "--json"
        self._anvils, self._usdc = anvils, usdc

        self._api = world.add_service(Service("keeper-api", self._answer))
        stack.enter_context(patch.dict(os.environ, XDG_STATE_HOME=str(folder / "another machine")))
        self._left = await self.prepare()
        os.environ["XDG_STATE_HOME"] = str(keeper.home)  # the harness restores a home's files
        urls = {}
        for anvil, name, rules in zip(
            anvils.values(), ("hub", "venue"), (BASE_RULES, ARBITRUM_RULES), strict=True
        ):
            await anvil.rpc.call("evm_increaseTime", [self.skipped_s])
            await anvil.mine()
            urls[anvil.chain] = world.add_endpoint(name, world.add_chain(anvil, rules))
        self._hub, self._venue = world.chains
        await keeper.command("init", "--standalone", "--quick-keys", f"--rpc={HUB}={urls[HUB]}")
        public = spec.to_json() | {"rpc": urls, "api": [self._api]}
        (folder / "network.json").write_text(json.dumps(public))
        stack.enter_context(patch.dict(FACTS, {HUB: FACTS[BASE], VENUE: FACTS[ARBITRUM]}))
        threads = SimpleNamespace(run_sync=run_client)
        in_loop = SimpleNamespace(to_thread=threads)
        stack.enter_context(patch.object(portfolio, "trio", in_loop))
        self._earlier = list(self._locks())
        self._duty_ends: dict[StandbyTerms, int] = {}
        self.replace_node(world)

    async def _lock_earlier(self, order: str) -> str:
        words = "guard", "standby", "lock", *order.split(), "--force", "--no-wait"
        return str(json.loads(await self._world.machine.command(*words, *self._options))["id"])

    # The chains, and the stand-in for the keepers

    def _locks(self) -> dict[StandbyTerms, Lock]:
        query = {"fromBlock": "earliest", "topics": [hex_of(standby.LOCKED_TOPIC)]}
        logs = self._hub.logs(query, len(self._hub.blocks) - 1)
        locks = (Lock.decode(bytes.fromhex(log["data"][2:])) for log in logs)
        return {lock.terms: lock for lock in locks}

    def _balance(self, terms: StandbyTerms) -> standby.LockBalance:
        words = self._hub.read(self._contracts[0], "locks(bytes32)", terms.id(NETWORK))
        return standby.LockBalance.decode(b"".join(word.to_bytes(32) for word in words))

    def _cancelled_at(self, terms: StandbyTerms) -> int:
        words = self._venue.read(self._contracts[1], "progress(bytes32)", terms.id(NETWORK))
        return StandbyProgress(*words).cancelled_at

    def _duties(self) -> dict[str, tuple[StandbyTerms, int, int]]:
        """Return the duties of the keepers' snapshot by order, each with its start and end."""
        return {
            hex_of(terms.id(NETWORK)): (terms, lock.at, self._duty_ends.get(terms, terms.until))
            for terms, lock in self._locks().items()
            if lock.at + FINAL_S <= clock.now() and not self._balance(terms).closed
        }

    def _answer(self, request: HttpRequest) -> HttpReply:
        if request.path == "/accounts":
            return json_reply([])
        rows = [
            SealedDuty(order, self._admin, start, end, USD, 250 * USD, PENALTY_WEI).json()
            for order, (_, start, end) in self._duties().items()
            if order in request.query
        ]
        keepers = [KeeperCapacity(self._admin, 10**12, 10**12).json()]
        sealed = SealedStandby(
            hex_of(NETWORK), int(clock.now()), 10**12, 4 * 10**8, rows, [], [], keepers
        )
        return json_reply(sealed.json())

    async def _release(self, terms: StandbyTerms) -> None:
        """Submit the members' withdrawal of a lock once its cancellation is final."""
        while not 0 < self._cancelled_at(terms) <= clock.now() - FINAL_S:  # noqa: ASYNC110
            await trio.sleep(1)
        order, hub = terms.id(NETWORK), self._spec.chain(HUB)
        leaf = STANDBY_WITHDRAWAL.leaf(NETWORK, 1, HUB, hub.contract("Standby") or b"", order, 0)
        fields, votes = voted(leaf, epoch=1, config=b"\x01" * 32)
        for contract, function, arguments in (
            ("Snapshots", "ensure_votes", (*fields, votes)),
            ("Standby", "withdraw", ((*fields[:3], 0, 0, 0), (), order, 0)),
        ):
            data = hex_of(encode_call(contract, function, *arguments))
            self._hub.send(self._admin, hub.contract(contract) or b"", data)

    # The user

    async def use(self) -> None:
        world = self._world
        while self._left:
            line, judge = self._left[0]
            if not judge(await self._run(line)):
                await trio.sleep(REPEAT_S)
                continue
            self._left.pop(0)
            if world.are_aimed_faults_over():  # the later commands would show nothing new
                self._left.clear()

    async def _run(self, line: str) -> Any:
        """Run a command as a new process would, and return its JSON or its error."""
        self._world.machine.starts += 1
        words = ["guard", "standby", *line.split(), *self._options]
        if line == "portfolio":
            words = [line, self._owner, "--venue=network", f"--url=network={self._api}"]
            words += self._options[::2]
        with redirect_stdout(io.StringIO()) as output, redirect_stderr(io.StringIO()) as notes:
            self._world.notes = notes
            shown = await self._invoke(words, output, notes)
        self._world.show_output(f"{line}: {notes.getvalue()} {shown}")
        return shown

    async def _invoke(self, words: list[str], output: io.StringIO, notes: io.StringIO) -> Any:
        try:
            await run_client(partial(todays_program().main, words, standalone_mode=False))
        except FlowkeeperError as error:
            return error
        return json.loads(output.getvalue())

    def _require(self, is_true: object, claim: str) -> bool:
        """Count a false claim as unsafe, unless a reorg has undone what the command saw."""
        if not is_true and not self._world.has_struck("reorg"):
            self.unsafe = f"the command says falsely that {claim}"
        return bool(is_true)

    def _require_listed(self, is_listed: bool) -> bool:
        """No evidence contradicts a falsely empty list of the logs of another machine's locks."""
        is_excused = any(self._world.has_struck("empty-list", at) for at in ("eth_getLogs", ANY))
        return (is_listed or not is_excused) and self._require(is_listed, "an order does not exist")

    def _failure(self, error: FlowkeeperError) -> bool:
        """Check what an error claims, and return False."""
        self._require_listed("has no such order" not in str(error))
        return False

    def _judge_order(self, row: dict[str, Any]) -> bool:
        """Check an order's state, and return whether it is the true one."""
        terms, _, end = self._duties().get(row["id"], (None, 0, 0))
        is_on_duty = terms is not None and clock.now() < end and not self._cancelled_at(terms)
        if row["state"] == "on_duty":
            return self._require(is_on_duty, f"a keeper is on duty for {row['id']}")
        return row["state"] != "unknown" and not is_on_duty

    def _judge_orders(self, rows: Sequence[dict[str, Any]]) -> bool:
        if not all([self._judge_order(row) for row in rows]):  # noqa: C419  it checks every row
            return False
        if any("are unknown" in warning for row in rows for warning in row["warnings"]):
            return False
        return self._require_listed(self._duties().keys() <= {row["id"] for row in rows})

    def _judge_show(self, shown: Any) -> bool:
        if isinstance(shown, FlowkeeperError):
            return self._failure(shown)
        return self._judge_orders(shown["orders"]) and not shown["compensation_error"]

    def _new_locks(self) -> list[StandbyTerms]:
        return [terms for terms in self._locks() if terms not in self._earlier]

    def _judge_lock(self, shown: Any) -> bool:
        if isinstance(shown, FlowkeeperError):
            is_said = "exists for this loan already" in str(shown) or "are locked" in str(shown)
            return is_said and self._require(self._new_locks(), "the funds are locked")
        return self._require(shown["state"] == "on_duty", "it is done") and self._judge_order(shown)

    def _judge_release(self, shown: Any) -> bool:
        terms = self._earlier[0]
        balance = self._balance(terms)
        is_returned = balance.closed and not balance.remaining
        if isinstance(shown, FlowkeeperError):
            if "the order is cancelled" in str(shown):
                self._require(self._cancelled_at(terms), "the order is cancelled")
            return is_returned or self._failure(shown)
        is_true = is_returned and shown["returned"] == self._locks()[terms].amount
        return self._require(is_true, f"{shown['returned']} units were returned")

    def truth(self, world: World) -> Truth:
        is_twice = len(self._new_locks()) > 1
        return Truth(not self._left, unsafe="funds were locked twice" if is_twice else self.unsafe)


class LockUsdc(StandbyCommands):
    """The user locks USDC for the loan at Aave, repeats that by mistake, and looks at it."""

    async def prepare(self) -> list[tuple[str, Judge]]:
        """Lock for the other loan."""
        await self._lock_earlier(self._morpho)
        return [*[(f"lock {self._aave}", self._judge_lock)] * 2, ("show", self._judge_show)]


class LockShares(StandbyCommands):
    """The user asks for a quote, and locks shares for the loan at Morpho."""

    async def prepare(self) -> list[tuple[str, Judge]]:
        """Lock for the other loan."""
        await self._lock_earlier(self._aave)
        lock = f"lock {self._morpho}", self._judge_lock
        return [(f"quote {self._morpho}", self._judge_quote), lock, lock]

    def _judge_quote(self, shown: Any) -> bool:
        if isinstance(shown, FlowkeeperError) or shown["problems"]:
            return False
        terms, loan = shown["terms"], shown["loan"]
        figures = terms["funding_chain"], terms["budget"], loan["debt"] // USD, shown["price_uusd"]
        return self._require(figures == (HUB, BUDGET * USD, 15_000, USD), f"{figures} are quoted")


class Show(StandbyCommands):
    """Of three orders, one has a keeper. One is cancelled, and the duty of another has ended.

    Both happened 40 s ago, and the keepers' snapshot still lists the two duties.
    """

    incident_at_s = 40.0

    async def prepare(self) -> list[tuple[str, Judge]]:
        for order in (self._aave, self._morpho, self._aave):
            await self._lock_earlier(order)
        show = "show", self._judge_show
        return [show, ("portfolio", self._judge_portfolio), show]

    async def background(self, world: World) -> None:
        """End an order and a duty."""
        cancelled, unserved, _ = self._earlier
        self._venue.send(self._owner, self._contracts[1], standby.cancel_data(cancelled))
        self._duty_ends[unserved] = int(clock.now())

    def _judge_portfolio(self, shown: Any) -> bool:
        if isinstance(shown, FlowkeeperError) or shown["standby"]["error"]:
            return False
        return self._judge_orders(shown["standby"]["orders"]) and bool(shown["complete"])


class Cancel(StandbyCommands):
    """The user cancels a lock of shares, which needs a payout, and repeats that by mistake."""

    async def prepare(self) -> list[tuple[str, Judge]]:
        order = await self._lock_earlier(self._morpho)
        lines = "cancel", f"cancel {order}"
        return [*((line, self._judge_release) for line in lines), ("show", self._judge_show)]

    async def background(self, world: World) -> None:
        """Release the lock after its cancellation."""
        await self._release(self._earlier[0])


class Escape(StandbyCommands):
    """The keepers have stopped. The user takes a lock back, and claims the part of a penalty."""

    skipped_s = standby.ESCAPE_S + 2 * standby.DAY_S

    async def prepare(self) -> list[tuple[str, Judge]]:
        """Lock the order, and write the penalty into the storage of `Bonds`."""
        await self._lock_earlier(f"{self._aave} --for=1d")
        rpc, data = (
            self._anvils[HUB].rpc,
            calldata("claimable(address)", bytes.fromhex(self._owner[2:])),
        )
        read = await rpc.call("eth_createAccessList", [{"to": self._bonds, "data": hex_of(data)}])
        (slot,) = read["accessList"][0]["storageKeys"]
        await rpc.call("anvil_setStorageAt", [self._bonds, slot, f"0x{PENALTY_WEI:064x}"])
        await rpc.call("anvil_setBalance", [self._bonds, hex(PENALTY_WEI)])
        escape = "escape", self._judge_release
        return [escape, ("claim", self._judge_claim), escape, ("show", self._judge_show)]

    def _judge_claim(self, shown: Any) -> bool:
        return not isinstance(shown, FlowkeeperError) and self._require(
            not self._hub.balance(self._bonds), "no penalty is left"
        )
