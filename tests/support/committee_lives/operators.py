"""The operators of a life. They type public commands, and follow their dashboards' advice."""

# A thread for file access would let virtual time pass.
# ruff: noqa: ASYNC240
import io
import json
import os
import re
import shutil
from collections import defaultdict
from collections.abc import Callable
from contextlib import redirect_stderr, redirect_stdout
from decimal import Decimal
from functools import partial
from itertools import count
from pathlib import Path
from unittest.mock import patch

import trio

from keeper.common.formatting import chain_name
from keeper.devnet import launch
from keeper.devnet.cluster import KeeperProcess
from keeper.transactions.calls import BatchCall
from keeper.web.client import get_json
from tests.support.committee_lives.network import CHAINS, CommitteeNetwork
from tests.support.committee_lives.previous_release import previous_command
from tests.support.faults import clock
from tests.support.faults.blocking import run_blocking
from tests.support.in_process import exit_status, todays_program
from tests.support.virtual_devnet.planned import ADMIN, HUB

REPEAT_S = 30
"""An operator follows the same advice again after this long."""
ACCEPT_LOSS = "--accept-lost-decisions"
_WITHOUT_RESERVE = shutil.ignore_patterns("disk.reserve")


class Operators:
    """One operator for each keeper. `note` receives what they do."""

    def __init__(self, net: CommitteeNetwork, note: Callable[[str], None]) -> None:
        self._net, self._note = net, note
        self._numbers = count()
        self._followed_at: dict[tuple[int, str], float] = {}
        self.backups: dict[int, list[Path]] = defaultdict(list)
        """Each keeper's backups, oldest first."""
        self.snapshots: dict[int, list[Path]] = defaultdict(list)
        """Copies of each keeper's whole disk."""
        self.followed = 0

    def mislay_backups(self, kept: dict[int, int]) -> dict[int, list[Path]]:
        """Remove and return each keeper's backups after the one with the given index."""
        later = {index: self.backups[index][last + 1 :] for index, last in kept.items()}
        for index, last in kept.items():
            del self.backups[index][last + 1 :]
        return later

    async def _status_of(self, keeper: KeeperProcess, line: str) -> int:
        program = previous_command() if keeper.home in self._net.outdated else todays_program()
        status: int = await run_blocking(partial(exit_status, program, line.split()))
        return status

    async def attempt(self, keeper: KeeperProcess, line: str) -> tuple[int, str]:
        """Run a command with a keeper's release, and return its exit status and all its text."""
        with redirect_stdout(text := io.StringIO()), redirect_stderr(text):
            status = await self._status_of(keeper, line)
        return status, text.getvalue()

    async def run(self, keeper: KeeperProcess, line: str) -> str:
        """Run a command on a keeper's home. It must succeed."""
        return await self._must_run(keeper, f"{line} --home {keeper.home}")

    async def _must_run(self, keeper: KeeperProcess, line: str) -> str:
        status, text = await self.attempt(keeper, line)
        if status:
            raise RuntimeError(f"keeper {line}: status {status}\n{text}")
        return text

    async def leave(self, keeper: KeeperProcess) -> bool:
        """Begin to unbond, and return whether the command says that the keeper must run on."""
        self._note(f"keeper {keeper.index} leaves")
        return "running" in await self.run(keeper, f"network bond leave --admin-key {ADMIN}.key")

    async def upgrade(self, keeper: KeeperProcess) -> None:
        """Install today's release, and restart the keeper."""
        if keeper.home in self._net.outdated:
            self._note(f"keeper {keeper.index} upgrades")
            await self._net.stop(keeper)
            self._net.outdated.remove(keeper.home)
            await keeper.start()

    async def reshare(self, dealers: str) -> None:
        """Follow docs/explanation/threshold-signing.md."""
        net, folder = self._net, Path(f"reshare-{next(self._numbers)}")
        plan = folder / "committee.json"
        members = sorted(
            await net.seated(), key=lambda member: member.keys.address if member.keys else b""
        )
        status = await members[0].status() or {}
        await net.stop(*members)
        folder.mkdir()
        for member in members:
            card = f"--address /ip4/127.0.0.1/tcp/{member.p2p_port} --out {folder}/{member.index}"
            await self.run(member, f"network committee card {card}")
        cards = " ".join(f"{folder}/{member.index}" for member in members)
        options = f"--epoch {status['epoch']} --out {plan}"
        await self.run(members[0], f"network committee create {cards} {options}")
        config, statuses = json.loads(plan.read_text())["config"], list[int]()
        line = f"network committee reshare {plan} --dealers {dealers} --config {config}"

        async def take_part(member: KeeperProcess) -> None:
            options = f"--quick-keys --home {member.home}"
            statuses.append(await self._status_of(member, f"{line} {options}"))

        with redirect_stdout(text := io.StringIO()), redirect_stderr(text):
            async with trio.open_nursery() as nursery:
                for member in members:
                    nursery.start_soon(take_part, member)
        if any(statuses):
            raise RuntimeError(f"keeper {line}\n{text.getvalue()}")
        for member in members:
            for path in (member.home / "keys").glob("*.retired-*"):
                path.unlink()
        await net.start(*members)

    # backups

    async def back_up(self, *keepers: KeeperProcess) -> None:
        """Create a backup and a disk snapshot of each keeper."""
        for keeper in keepers:
            path = Path(f"{keeper.index}-{next(self._numbers)}.tar.gz")
            await self.run(keeper, f"backup create {path}")
            self.backups[keeper.index].append(path)
            disk = shutil.copytree(keeper.home, Path(f"{path}.disk"), ignore=_WITHOUT_RESERVE)
            self.snapshots[keeper.index].append(disk)

    async def restore(self, keeper: KeeperProcess, source: Path | None) -> None:
        """Replace a stopped keeper's home by a backup, a snapshot, or its operator key alone.

        The new machine has today's release.
        """
        self._note(f"keeper {keeper.index} restores {source or 'its operator key'}")
        self._net.outdated.discard(keeper.home)
        shutil.rmtree(keeper.home)
        if source is None:
            await self._create_from_key(keeper)
        elif source.is_dir():
            shutil.copytree(source, keeper.home)
        elif (result := await self._unpack(keeper, source, keeper.home))[0]:
            raise RuntimeError(result[1])

    async def _unpack(self, keeper: KeeperProcess, source: Path, home: Path) -> tuple[int, str]:
        with patch.dict(os.environ, KEEPER_PASSWORD=launch.PASSWORD):
            return await self.attempt(keeper, f"backup restore {source} {home}")

    async def _create_from_key(self, keeper: KeeperProcess) -> None:
        assert keeper.keys is not None
        Path("operator.key").touch(0o600)
        Path("operator.key").write_text(keeper.keys.operator.hex())
        peer = launch.bootstrap_multiaddr(self._net.running[0])
        ports = f"--p2p-port {keeper.p2p_port} --http-port {keeper.http_port}"
        line = f"init {keeper.home} --network net.json {self._net.endpoints} --mode live {ports}"
        options = f"--operator-key operator.key --bootstrap {peer} --address 127.0.0.1 --quick-keys"
        if (result := await self.attempt(keeper, f"{line} {options}"))[0]:
            raise RuntimeError(result[1])
        settings = keeper.home / "keeper.toml"
        settings.write_text(settings.read_text().replace("/ip4/0.0.0.0/", "/ip4/127.0.0.1/"))

    # advice

    async def attend(self) -> None:
        """Follow each step on each dashboard that changes something."""
        for keeper in self._net.running:
            page = await get_json("127.0.0.1", keeper.http_port, "/overview")
            for step in page["verdict"]["todo"] if page else ():
                key = keeper.index, step["text"] + step["command"]
                if clock.now() - self._followed_at.get(key, 0) >= REPEAT_S:
                    self._followed_at[key] = clock.now()
                    if await self._follow(keeper, step["text"], step["command"]):
                        self._note(f"keeper {keeper.index} followed: {key[1]}")
                        self.followed += 1

    async def are_advised(self, words: str) -> bool:
        """Return whether a step on some dashboard has these words."""
        for keeper in self._net.running:
            page = await get_json("127.0.0.1", keeper.http_port, "/overview")
            if page and any(words in step["text"] for step in page["verdict"]["todo"]):
                return True
        return False

    async def _follow(self, keeper: KeeperProcess, text: str, command: str) -> bool:
        if command.startswith("keeper backup create"):
            await self.back_up(keeper)
        elif command.startswith("keeper network committee resume"):
            await self._resume(keeper)
        elif command.startswith("keeper network committee recover"):
            return await self._recover(keeper, command)
        elif text.startswith("Send "):
            await self._send_gas(text, command)
        else:
            return False
        return True

    async def _resume(self, keeper: KeeperProcess) -> None:
        line = f"network committee resume --yes --home {keeper.home}"
        status, text = await self.attempt(keeper, line)
        if advised := re.search(r"keeper network committee recover .*", text):
            await self._recover(keeper, advised[0])
        if status and "no agreed state" in text:
            await self._net.stop(keeper)
            await self.restore(keeper, self.backups[keeper.index][-1])
            await keeper.start()
        elif status and ACCEPT_LOSS in text:
            status, text = await self.attempt(keeper, f"{line} {ACCEPT_LOSS}")
        self._note(f"resume on keeper {keeper.index}: status {status}: {' '.join(text.split())}")

    async def _recover(self, keeper: KeeperProcess, command: str) -> bool:
        """Run the command as advised, if this operator's newest backup has its record."""
        (name,) = re.findall(r"recovery-\d+\.bin", command)
        folder = Path(f"unpacked-{next(self._numbers)}")
        await self._unpack(keeper, self.backups[keeper.index][-1], folder)
        if not (record := folder / "keys" / name).exists():
            return False
        await self._must_run(keeper, command.removeprefix("keeper ").replace(name, str(record)))
        return True

    async def _send_gas(self, text: str, address: str) -> None:
        """Send the amount that the step names. Without one, nothing is sent."""
        chain = next((chain for chain in CHAINS if chain_name(chain) in text), HUB)
        if amount := re.search(r"Send ([\d.,]+) ", text):
            wei = int(Decimal(amount[1].replace(",", "")) * 10**18)
            await self._net.wallets[chain].send(BatchCall(bytes.fromhex(address[2:]), value=wei))
