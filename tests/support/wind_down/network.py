"""A planned network that lives for days, and its users' commands.

A cut moves only at a step of finality. The keepers therefore run for a short time after each step
that matters, and are stopped in between, while the chains make long blocks.
"""

import json
import re
import shutil
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import cached_property, partial
from pathlib import Path
from string import Template
from typing import Any

import trio

from keeper.common.units import ChainId, symbol
from keeper.contracts.records.positions import SystemAccount
from keeper.devnet import launch
from keeper.network.deploy.contract_calls import transaction
from keeper.snapshot.clearing.pools.lenders import PRICE_WAIT_S
from keeper.web.client import get_json
from tests.support.chains.finality_steps import ETHEREUM_STEPS, FinalitySteps
from tests.support.faults import clock
from tests.support.in_process import attempt, output_of
from tests.support.manual import examples_of
from tests.support.scenarios.clusters import start_all
from tests.support.virtual_devnet.planned import (
    ADMIN,
    DECIMALS,
    FOUNDER,
    HUB,
    PRICE_USD,
    VENUE,
    PlannedNetwork,
)

LENDER = FOUNDER
"""The accounts 2 to 9 are traders."""
INSURANCE_USD = 200_000
AWAKE_S = 16
"""How long keepers run after their first seal: for a netting, its transactions and their blocks."""
BLOCK_S = {HUB: 12, VENUE: 6}
LONG_BLOCKS = 20
"""The blocks of a long wait. Its last finality periods have regular ones, which clients count."""


class WindDownNetwork(PlannedNetwork):
    """A network with the parameters "main", USDC and WETH as collateral, and one venue."""

    block_s = BLOCK_S
    weth_chains: Collection[ChainId] = (HUB,)
    has_operators = True

    def __init__(self, members: int, steps: FinalitySteps = ETHEREUM_STEPS) -> None:
        super().__init__(members, steps)
        self.price_usd = PRICE_USD
        self.has_stopped_feed = False
        """Whether the venue's feed of ether publishes nothing."""
        self.typed = set[str]()

    # commands

    async def run(self, line: str, statuses: Sequence[int] = (0,)) -> str:
        """Run a command that must end with one of these statuses, and return its output."""
        return await output_of(line, statuses=statuses)

    async def run_while_settling(self, line: str) -> str:
        """Run a command that may wait for finality, and let that time pass cheaply."""
        outputs, done = list[str](), trio.Event()

        async def command() -> None:
            outputs.append(await self.run(line))
            done.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(command)
            with trio.move_on_after(4 * BLOCK_S[HUB]):
                await done.wait()
            while not done.is_set():
                await self.settle()
                with trio.move_on_after(BLOCK_S[HUB]):
                    await done.wait()
        return outputs[0]

    @cached_property
    def page(self) -> dict[int, list[str]]:
        """The command lines of each numbered step of the page."""
        steps = re.split(r"(?m)^## ", examples_of("how-to/end-a-network.md"))[1:]
        return {int(text[0]): re.findall(r"(?m)^keeper (.*)", text) for text in steps}

    def from_page(self, step: int, number: int = 0, *, who: int | Path, **values: object) -> str:
        """Return a line of the page for an owner, or for the keeper of a home."""
        self.typed.add(line := self.page[step][number])
        urls = {
            name: f"{at}={self.anvils[at].url}" for name, at in (("HUB", HUB), ("VENUE", VENUE))
        }
        files = {
            "mine.json": "net.json",
            "owner.key": f"{who}.key",
            "admin.key": f"{ADMIN}.key",
            "home": str(who),
        }
        words = Template(line).substitute(urls | values).split()
        return " ".join(files.get(word, word) for word in words)

    # time

    async def sleep_until(self, moment: float) -> None:
        """Stop the keepers, and let time pass cheaply."""
        await launch.stop_keepers(self.cluster)
        await self._mine_until(moment)

    async def _mine_until(self, moment: float) -> None:
        regular_from = moment - 1.5 * self.final_s
        long_s = (regular_from - clock.now()) / LONG_BLOCKS
        if long_s > BLOCK_S[HUB]:
            for chain in self.chains.values():
                chain.thin_out(regular_from, long_s)
        await trio.sleep(max(0.0, moment - clock.now()))

    @property
    def _next_final_at(self) -> float:
        """When the next block of each chain is final."""
        return self.steps.final_at(clock.now() + BLOCK_S[HUB]) + 1

    async def wake(self, seconds: float = AWAKE_S) -> None:
        """Start the keepers, and let them run for some time after each has a seal."""
        await self.publish_prices()
        for keeper in self.cluster.keepers:
            if keeper.process is None:
                await keeper.start()
        await self.cluster.wait("seals", _all_sealed, 120)
        await trio.sleep(seconds)

    async def settle(self, times: int = 1) -> None:
        """Wait until the present blocks are final, and let the keepers act on them."""
        for _ in range(times):
            await self.sleep_until(self._next_final_at)
            await self.wake()

    async def settle_until(self, what: str, holds: Callable[[], Awaitable[bool]]) -> None:
        """Let up to eight finality periods pass until a condition holds."""
        for _ in range(8):
            if await holds():
                return
            await self.settle()
        raise TimeoutError(f"never: {what}: {await self.members[0].ready()}")

    async def age(self, seconds: float) -> None:
        """Let a long time pass."""
        await self.sleep_until(clock.now() + seconds)
        await self.wake()

    async def publish_prices(self) -> None:
        """Publish a round of every feed."""
        stopped = VENUE, self.feeds["ETH"]
        for chain in self.spec.chains:
            prices = {
                feed.address: 1 if feed.market.startswith(b"USDC") else self.price_usd
                for feed in chain.feeds
                if not (self.has_stopped_feed and (chain.id, feed.address) == stopped)
            }
            observed = int(clock.now()) - 1
            await self.wallets[chain.id].send(
                *(
                    transaction("DevFeed", feed, "report", price * 10**8, observed)
                    for feed, price in prices.items()
                )
            )

    # the founding

    async def wait_for_finality(self) -> None:
        """Let the present blocks become final."""
        await self._mine_until(self._next_final_at)

    async def lend(self, owner: int, dollars: int) -> None:
        """Deposit, and lend all of it to the pool."""
        await self.deposit(owner, dollars)
        await self.as_owner(owner, f"pool lend {dollars} --chain {VENUE}")

    async def add_keeper_without_seat(self, earnings_usd: int) -> None:
        """Add a keeper that is not on the list of members."""
        keeper = self.new_keeper(len(self.cluster.keepers))
        await self.enrol([keeper], launch.BOND_WEI // 10)
        await self.donate(self.account_of(keeper), earnings_usd)

    async def begin(self, lent_usd: int) -> None:
        """Fund the insurance and the pool, and found the network."""
        await self.donate(self.system(SystemAccount.INSURANCE), INSURANCE_USD)
        await self.lend(LENDER, lent_usd)
        await self.found()

        async def has_shares() -> bool:
            return await self.shares_usd(LENDER) > 0

        await self.sleep_until(clock.now() + PRICE_WAIT_S)
        await self.settle_until("the lender has shares", has_shares)

    # trades

    async def open(self, sizes: dict[int, int]) -> None:
        """Let owners buy ether, or sell it short."""
        for owner, size in sizes.items():
            side = " --short" if size < 0 else ""
            await self.as_owner(owner, f"account order ETH-USD {abs(size)}{side} --no-wait")
        await self._fill(sizes)

    async def close(self, sizes: dict[int, int]) -> None:
        """Let owners close their positions, as the page says."""
        for owner, size in sizes.items():
            await self.run(self.from_page(1, who=owner, SIZE=size) + " --no-wait")
        await self._fill(dict.fromkeys(sizes, 0))

    async def _fill(self, sizes: dict[int, int]) -> None:
        position = partial(self.read, VENUE, "Perps", "position")
        for _ in range(8):
            await trio.sleep(12)
            await self.publish_prices()
            held = {at: (await position(self.account_of(at), symbol("ETH-USD")))[0] for at in sizes}
            if held == {owner: size * 10**8 for owner, size in sizes.items()}:
                return
        raise TimeoutError(f"the orders for {sizes} were not filled")

    # backups

    async def back_up(self) -> None:
        for member in self.members:
            await self.run(f"backup create {member.index}.tar.gz --home {member.home}")

    async def restore(self) -> None:
        """Replace every keeper's home by its backup, and start the members."""
        await launch.stop_keepers(self.cluster)
        for member in self.members:
            shutil.rmtree(member.home)
            password = f"--password-file {self.cluster.folder / 'password'}"
            await self.run(f"backup restore {member.index}.tar.gz {member.home} {password}")
        await self.start_halted()

    async def start_halted(self) -> None:
        """Start the members, and wait until they have stalled."""
        await start_all(self.members)
        await self.cluster.wait(
            "the halt",
            lambda seen: all(it.get("stalled") for it in seen.values()),
            120,
            self.members,
        )

    async def resume(self, options: str = "") -> str:
        """Let every member resume, and return the first one's plan."""
        plans = []
        for member in self.members:
            line = f"network committee resume --yes --home {member.home} {options}"
            status, output, notes = await attempt(line)
            if status and "has not halted" not in notes:  # a quorum is enough
                raise RuntimeError(f"keeper {line}\n{output}{notes}")
            plans.append(output)
        await self.wake()
        return plans[0]

    # readings

    def _usd(self, token: str, units: int) -> float:
        return float(units / 10 ** DECIMALS[token] * (1 if token == "USDC" else self.price_usd))

    async def held(self, account: bytes) -> dict[str, float]:
        """Return the dollars of each token that the vault holds for an account."""
        balance = partial(self.read, HUB, "Vault", "balance_of", account)
        return {name: self._usd(name, await balance(at)) for name, at in self.tokens.items()}

    async def vault_usd(self, account: bytes) -> float:
        return sum((await self.held(account)).values())

    def wallet_usd(self, address: bytes) -> float:
        """Return the dollars of an address's tokens."""
        return sum(
            self._usd(name, self.chains[HUB].read(token, "balanceOf(address)", address)[0])
            for name, token in self.tokens.items()
        )

    async def unsettled_usd(self, account: bytes) -> float:
        """Return what the agreed state owes an account without positions, or its debt."""
        page = await get_json(
            "127.0.0.1", self.members[0].http_port, f"/account?id=0x{account.hex()}"
        )
        legs: list[dict[str, Any]] = (page or {}).get("legs", [])
        return sum(int(leg["quote_uusd"]) for leg in legs if leg["kind"] == "perp") / 10**6

    async def shares_usd(self, owner: int) -> float:
        """Return the value of an owner's pool shares, and of its loans that have none yet."""
        line = f"trade pool show 0x{self.owner(owner).hex()} --json --home {self.members[0].home}"
        (pool,) = json.loads(await self.run(line))
        return int(pool["yours_uusd"]) / 10**6


def _all_sealed(statuses: Any) -> bool:
    return all(status.get("sealed_view") for status in statuses.values())
