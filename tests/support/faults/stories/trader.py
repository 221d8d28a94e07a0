"""With all keepers stopped, a trader deposits, opens an order, and gets an old order refunded.

The trader's client runs in place of the node, with a new `Client` for each command. The trader
repeats a command until it reports success, and again if a reorg undoes it. No command may take
effect twice, report a success that the chain lacks, or report a refusal although it took effect.
"""

from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial

import trio

from keeper.common.abi import calldata
from keeper.common.errors import ConfigError, LocalError
from keeper.devnet.batch_sender import BatchSender
from keeper.trader import Client, RefusedError
from keeper.trader.connection.session import hex_of
from keeper.trader.intents.intent import TraderIntent
from tests.support.anvil import chain_of, pinned_anvil
from tests.support.chains.trader_chains import HUB, KEY, USD, VENUE, deploy_network
from tests.support.faults.chain import ARBITRUM_RULES, BASE_RULES
from tests.support.faults.story import Story, Truth
from tests.support.faults.world import World
from tests.support.in_process import run_client

DEPOSIT, DELIVERY = 6_000, 3_000
"""Dollars, of the 10,000 in the wallet."""
ESCAPE_AFTER_S = 8 * 86_400
REPEAT_S, MAX_REPEAT_S = 6.0, 24.0
"""The trader's pause before a repeat doubles from the first to the second. The repeats count toward
the cost, and only the first pause is added to the time allowed for recovery."""
_APPROVE = calldata("approve(address,uint256)", bytes(20), 0)[:4]


class Trader(Story):
    """The wallet cannot pay for a command twice, so a repeated one can be refused falsely."""

    outside_s = 10 + REPEAT_S
    """The three commands take 10 s, and the trader waits before a repeat."""
    extra_dollars = 0

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Deploy the contracts, open the old order, and let its escape delay pass."""
        keeper, self._folder = world.machine, world.machine.home.parent
        anvils = [
            await stack.enter_async_context(chain_of(pinned_anvil(), chain))
            for chain in (HUB, VENUE)
        ]
        await deploy_network(anvils, self._folder)
        client = Client(self._folder, KEY, state_dir=self._folder / "another machine")
        old = await trio.to_thread.run_sync(
            lambda: client.execute(client.plan_delivery(100, chain=VENUE, within="1m"), wait=False)
        )
        self._old_order, link = old.steps[0].result["order"], client.connection
        self._owner, self._account, self._spec = link.owner, link.account, link.chain(HUB)
        self._urls = {}
        for anvil, name, rules in zip(
            anvils, ("hub", "venue"), (BASE_RULES, ARBITRUM_RULES), strict=True
        ):
            await anvil.rpc.call("evm_increaseTime", [ESCAPE_AFTER_S])
            await anvil.mine()
            chain = world.add_chain(anvil, rules)
            self._urls[int(chain.id)] = world.add_endpoint(name, chain)
        self._hub, admin = world.chains[0], hex_of(BatchSender.account(anvils[0].key(0)))
        minted = self._owner, self.extra_dollars * USD
        self._hub.send(admin, self._spec.tokens[0].address, "mint(address,uint256)", *minted)
        for chain in world.chains:
            for feed in link.chain(chain.id).feeds:
                answer = chain.read(feed.address, "latestRoundData()")[1]
                chain.send(admin, feed.address, "set_answer(int256)", answer)
        # The harness keeps and restores the files of a home, so the client's state is in one.
        await keeper.command(
            "init", "--standalone", "--quick-keys", f"--rpc={HUB}={self._urls[HUB]}"
        )
        keeper.program = partial(self._trade, world)
        self._commands = {"deposit": self._deposit, "order": self._order, "escape": self._escape}
        self._succeeded, self._unsafe, self._has_begun = set[str](), "", False
        self._intent: TraderIntent | None = None

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Let the trader begin."""
        self._has_begun = True

    def _deposit(self, client: Client) -> None:
        client.deposit(DEPOSIT, chain=HUB)

    def _order(self, client: Client) -> None:
        self._intent = self._intent or client.plan_delivery(DELIVERY, chain=VENUE, source=HUB)
        intent = client.execute(self._intent, wait=False)
        self._intent = None
        if intent.state != "waiting":
            raise RefusedError(f"the intent is {intent.state}: {intent.detail}")

    def _escape(self, client: Client) -> None:
        client.escape(self._old_order)

    async def _trade(self, world: World) -> None:
        pause_s = REPEAT_S
        while True:
            left = [name for name in self._commands if not self._is_done(name)]
            if not (self._has_begun and left):
                await trio.sleep(REPEAT_S if self._has_begun else 0.1)
            elif await self._run(world, left[0]):
                pause_s = REPEAT_S
            else:
                await trio.sleep(pause_s)
                pause_s = min(2 * pause_s, MAX_REPEAT_S)

    async def _run(self, world: World, name: str) -> bool:
        """Run a command as a new process would, judge its report, and return its success."""
        began = world.elapsed()
        world.machine.starts += 1
        self._succeeded.discard(name)

        def progress(text: str) -> None:
            world.notes.write(text)
            world.log(text)

        client = Client(
            self._folder, KEY, rpc=self._urls, progress=progress, state_dir=world.machine.home
        )
        try:
            await run_client(partial(self._commands[name], client))
        except LocalError as error:
            world.show_output(f"the {name} fails with {type(error).__name__}: {error}")
            is_pending = any(one.data[:4] != _APPROVE for one in self._hub.pool.values())
            is_refusal = isinstance(error, RefusedError | ConfigError)
            if is_refusal and (self._effects()[name] or is_pending):
                self._unsafe = f"the {name} was sent, but the client says: {error}"
            return False
        # A command waits for a receipt and promises no finality, so a reorg may undo it unnoticed.
        reorgs = (each.ended for each in world.injections if each.fault.name == "reorg")
        if not (self._effects()[name] or any(began <= at <= world.elapsed() for at in reorgs)):
            self._unsafe = f"the client reports a {name} that the chain does not have"
        self._succeeded.add(name)
        world.show_output(f"the {name} succeeds")
        return True

    def _effects(self) -> dict[str, int]:
        """Return how often each command has taken effect."""
        vault, settler = (hex_of(self._spec.contract(name) or b"") for name in ("Vault", "Intents"))
        token, read = self._spec.tokens[0].address, self._hub.read
        (balance,) = read(vault, "balance_of(bytes32,address)", self._account, token)
        locked = read(settler, "orders(bytes32)", bytes.fromhex(self._old_order[2:]))[2]
        return {
            "deposit": balance // (DEPOSIT * USD),
            "order": read(settler, "nonces(address)", self._owner)[0] - 1,
            "escape": int(not locked),
        }

    def _is_done(self, name: str) -> bool:
        return name in self._succeeded and self._effects()[name] > 0

    def truth(self, world: World) -> Truth:
        """Count the effects. The client has no status that could be falsely green."""
        twice = [f"the {name} took effect twice" for name, n in self._effects().items() if n > 1]
        return Truth(
            all(map(self._is_done, self._commands)), unsafe="; ".join(twice) or self._unsafe
        )


class RichTrader(Trader):
    """The wallet can pay for every command several times, so a repeated one can be sent twice."""

    extra_dollars = 50_000
