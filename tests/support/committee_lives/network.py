"""The chains and the keepers of a life. Nothing here judges a keeper."""

import math
import os
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import (
    contextmanager,
    nullcontext,
)
from pathlib import Path
from typing import Any
from unittest.mock import patch

import trio

from keeper.chain.evm.codec import to_hex
from keeper.common.units import ChainId
from keeper.devnet import launch
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import mnemonic_key
from keeper.devnet.cluster import KeeperProcess
from keeper.network.deploy.contract_calls import transaction
from p2p.frost.keyfile import TEST_KDF_COST, save_key_share
from p2p.frost.keys import KeyShare
from tests.support.committee_lives.previous_release import previous_command, previous_nodes
from tests.support.faults import clock
from tests.support.scenarios.clusters import start_all
from tests.support.virtual_devnet.keepers import running_home
from tests.support.virtual_devnet.planned import HUB, VENUE, run_planned
from tests.support.wind_down.network import WindDownNetwork

CHAINS = HUB, VENUE
MEMBERS = 4
OUTSIDER = 9
SEAL_S = 20
"""The time in which running members must seal a new view."""


async def until(holds: Callable[[], Awaitable[object]], seconds: float, every_s: float = 2) -> bool:
    """Return whether a condition holds within some seconds."""
    deadline = clock.now() + seconds
    while not await holds():
        if clock.now() >= deadline:
            return False
        await trio.sleep(every_s)
    return True


class CommitteeNetwork(WindDownNetwork):
    """A network with the parameters "main" and the default timelock."""

    tick_s = 3
    """Three times the default, because views are most of a life's cost."""
    has_sandbox = False

    def __init__(self) -> None:
        super().__init__(MEMBERS)
        self.outdated = set[Path]()
        """The homes in which the previous release is installed."""
        self.stopped_at: dict[int, float] = {}
        """When each keeper was last killed or stopped on its own."""
        self.paused: list[KeeperProcess] = []

    @property
    def keepers(self) -> list[KeeperProcess]:
        """All keepers that have ever had a home."""
        return self.cluster.keepers

    @property
    def running(self) -> list[KeeperProcess]:
        """The keepers whose processes run."""
        return [one for one in self.keepers if one.process and one.process.poll() is None]

    async def seated(self) -> list[KeeperProcess]:
        """Return the members of the hub's current committee, oldest home first."""
        epoch = await self.read(HUB, "Committee", "current")
        members = self.keepers_at(await self.read(HUB, "Committee", "members", epoch))
        return sorted(members, key=lambda member: member.index)

    def keepers_at(self, addresses: Sequence[bytes | str]) -> list[KeeperProcess]:
        """Return the keepers with these operator addresses."""
        known = {one.keys.address: one for one in self.keepers if one.keys}
        return [known[bytes.fromhex(at[2:]) if isinstance(at, str) else at] for at in addresses]

    async def add_keeper(self, bond_wei: int) -> KeeperProcess:
        """Create a home and post its bond, during a pause. It starts with the others."""
        keeper = self.new_keeper(len(self.keepers))
        await self.enrol([keeper], bond_wei, self.paused[:2])
        self.paused.append(keeper)
        return keeper

    # processes

    async def start(self, *keepers: KeeperProcess) -> None:
        await start_all(keepers)

    async def stop(self, *keepers: KeeperProcess) -> None:
        """Stop keepers as SIGTERM does. The end of a pause does not start them."""
        self.paused = [keeper for keeper in self.paused if keeper not in keepers]
        async with trio.open_nursery() as nursery:
            for keeper in keepers:
                self.stopped_at[keeper.index] = clock.now()
                nursery.start_soon(keeper.stop)

    @contextmanager
    def killing(
        self, victims: Sequence[KeeperProcess], after: tuple[type, str], when: Callable[..., bool]
    ) -> Iterator[None]:
        """Kill each victim as soon as it has called a method with arguments that satisfy `when`."""
        method, left = getattr(*after), {victim.home: victim for victim in victims}

        def call(instance: object, *arguments: object) -> object:
            result = method(instance, *arguments)
            if (home := running_home()) in left and when(*arguments):
                left.pop(home).kill()
            return result

        with patch.object(*after, call):
            yield

    async def seals(self, keepers: Sequence[KeeperProcess], seconds: float = SEAL_S) -> bool:
        """Return whether each of these keepers gets a new seal within some seconds."""

        async def views() -> list[int]:
            return [(await one.status() or {}).get("sealed_view") or 0 for one in keepers]

        async def has_advanced() -> bool:
            return all(now > then for now, then in zip(await views(), before, strict=True))

        before = await views()
        return await until(has_advanced, seconds)

    # time

    async def pause(self) -> None:
        """Stop the keepers until `proceed`, because they would only wait for blocks."""
        self.paused += self.running
        await launch.stop_keepers(self.cluster)

    async def proceed(self) -> None:
        """Start the paused keepers."""
        paused, self.paused = self.paused, []
        await self.start(*paused)

    async def pass_time(self, seconds: float = 0) -> None:
        """Let some seconds and then a period of finality pass, while the keepers are stopped."""
        await self.pause()
        if seconds:
            await self._mine_until(clock.now() + seconds)
        await self.publish_prices()
        await self.wait_for_finality()
        await self.publish_prices()
        await self.proceed()

    # the chains

    async def is_change_pending(self) -> list[bool]:
        """Return for each chain whether a committee change waits for its activation."""
        return [bool(await self.read(chain, "Committee", "ready_at")) for chain in CHAINS]

    async def activate_as_outsider(
        self, members: Sequence[KeeperProcess], chains: Sequence[ChainId] = CHAINS
    ) -> None:
        """Install the pending committee on some chains, as anyone may."""
        addresses = sorted(member.keys.address for member in members if member.keys)
        for chain in chains:
            contract = self.contract(chain, "Committee")
            sender = BatchSender(self.anvils[chain].rpc, chain, mnemonic_key(OUTSIDER))
            await sender.send(transaction("Committee", contract, "activate", addresses))

    async def mine_first(self, selector: bytes, seconds: float) -> None:
        """Hold back the blocks, and then prefer one function of `Committee`, as a builder may."""
        block_s = self.block_s[HUB]
        mined_at = math.ceil((clock.now() + seconds) / block_s) * block_s
        for chain in self.chains.values():
            chain.thin_out(mined_at)
        await trio.sleep(mined_at - clock.now() - 0.001)
        for chain in self.chains.values():
            contract = to_hex(self.contract(chain.id, "Committee"))
            calls = [one for one in chain.pool.values() if one.to == contract]
            others = [one for one in calls if not one.data.startswith(selector)]
            for one in others if len(others) < len(calls) else ():
                del chain.pool[one.sender, one.nonce]
        await trio.sleep(0.002)


def _save_quickly(path: Path, share: KeyShare, password: bytes, random: Any, *_: object) -> None:
    """Use weak encryption also for `committee recover`, which has no option for it."""
    save_key_share(path, share, password, random, TEST_KDF_COST)


def run_on_network(life: Callable[[CommitteeNetwork], Awaitable[None]], *, is_old: bool) -> None:
    """Run a life on a deployed network. If `is_old`, the previous release founds it."""

    async def run(net: CommitteeNetwork) -> None:
        net.outdated |= {Path.cwd() / f"keeper-{index}" for index in range(MEMBERS) if is_old}
        with previous_nodes(net.outdated) if is_old else nullcontext():
            await life(net)

    with (
        patch.object(CommitteeNetwork, "founders_program", previous_command() if is_old else None),
        patch("p2p.frost.keyfile.save_key_share", _save_quickly),
        patch("keeper.devnet.cluster.POLL_S", 2.0),
        patch.dict(os.environ, COLUMNS="400"),
    ):
        run_planned(CommitteeNetwork(), run)
