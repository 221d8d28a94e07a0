"""Cause each incident of docs/how-to/recover.md among four members, and run the page's commands.

python -m tests.support.scenarios.runbook FOLDER INCIDENT…        real processes
python -m tests.support.virtual_devnet.runbook FOLDER INCIDENT…   virtual time
"""

import json
import os
import re
import shutil
import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from string import Template
from typing import Any

import trio

from keeper.common.timing.clock import CLOCK
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.cluster import Cluster, KeeperProcess, keeper_command
from keeper.devnet.feeds import publishing_prices
from keeper.devnet.flaky_rpc.provider import serve
from keeper.devnet.launch import PASSWORD, bootstrap_multiaddr
from keeper.devnet.playground import deposit_calls
from keeper.devnet.scenarios.liquidation import cut_passed, until
from keeper.network.deploy.contract_calls import transaction
from keeper.web.client import get_json, request
from tests.support.manual import examples_of
from tests.support.scenarios.clusters import devnet, kill_all

WAIT_S = 120
GOVERNOR_ACCOUNT = 5
OMITTED_ACCOUNT = b"\x11" * 32


def commands_by_heading() -> dict[str, list[str]]:
    sections = re.split(r"(?m)^#+ ", examples_of("how-to/recover.md"))
    return {text.partition("\n")[0]: re.findall(r"(?m)^keeper .*", text) for text in sections}


class OmittingEndpoint:
    """An endpoint that leaves out the logs of one account."""

    sends_retry_after = False

    def __init__(self, url: str) -> None:
        self._url = url

    async def answer(self, body: Any) -> tuple[int, Any]:
        """Return the chain's answer without those logs."""
        answer = (await request("POST", self._url, json=body)).json()
        for row in answer if isinstance(answer, list) else [answer]:
            if isinstance(logs := row.get("result"), list):
                row["result"] = [log for log in logs if OMITTED_ACCOUNT.hex() not in str(log)]
        return 200, answer


class Incidents:
    """The operators and the governor. All members have only the first as their bootstrap peer."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.members = cluster, cluster.keepers
        self.venue = cluster.chains[max(cluster.chains)]
        self.sections, self.typed = commands_by_heading(), set[str]()

    async def hand_over(self) -> None:
        """Give the governor's role to an account that does not also publish the prices."""
        key = self.cluster.hub.key(GOVERNOR_ACCOUNT)
        (self.cluster.folder / "deployer.key").write_text(key.hex())
        for chain in self.cluster.contracts:
            governor = BatchSender(self.cluster.chains[chain.id].rpc, chain.id, key)
            call = partial(transaction, "Breaker", chain.contract("Breaker"))
            await self.cluster.wallets[chain.id].send(call("hand_over", governor.address))
            await governor.send(call("accept"))

    async def run(self, member: KeeperProcess, line: str, *options: str, status: int = 0) -> str:
        """Run a line of the page with a member's files, and return its output."""
        self.typed.add(line)
        if line == "keeper run --home home":
            await member.start()
            return ""
        hub, venue = (f"{chain}={anvil.url}" for chain, anvil in self.cluster.chains.items())
        peer = bootstrap_multiaddr(self.members[0])
        line = Template(line).substitute(
            HUB=hub, VENUE=venue, HOST="127.0.0.1", PEER=peer, CHAIN=self.venue.chain
        )
        files = {
            "home": member.home,
            "mine.json": self.cluster.folder / "network.json",
            "deployer.key": self.cluster.folder / "deployer.key",
            "operator.key": member.home.with_suffix(".key"),
            "keeper.backup": member.home.with_suffix(".backup"),
        }
        words = [str(files.get(word, word)) for word in line.split()[1:]]
        result = await trio.run_process(
            [*keeper_command(), *words, *options],
            capture_stdout=True,
            capture_stderr=True,
            check=False,
        )
        assert result.returncode == status, f"{line}: {(result.stdout + result.stderr).decode()}"
        return result.stdout.decode()

    async def follow(self, heading: str, members: Sequence[KeeperProcess], *options: str) -> None:
        """Let members run all commands of a section."""
        for line in self.sections[heading]:
            for member in members:
                await self.run(member, line, *options)

    async def until_sealing(self, members: Sequence[KeeperProcess]) -> None:
        """Wait until these members are ready and seal new views. Three need each other's votes."""
        view = 0

        def seals(status: dict[str, Any]) -> bool:
            assert not status.get("evidence"), "a member has cast conflicting votes"
            return status.get("sealed_view", 0) > view and not status["health"]["reasons"]

        seen = await self._until_all("readiness", seals, members)
        view = max(status["final_view"] for status in seen.values()) + 4
        await self._until_all("new seals", seals, members)

    async def _until_all(
        self, what: str, holds: Callable[[dict[str, Any]], bool], members: Sequence[KeeperProcess]
    ) -> dict[int, dict[str, Any]]:
        return await self.cluster.wait(
            what, lambda seen: all(map(holds, seen.values())), WAIT_S, list(members)
        )

    async def _until_reported(self, text: str, members: Sequence[KeeperProcess]) -> None:
        await self._until_all(repr(text), lambda status: text in str(status["health"]), members)

    async def _deposit(self, *accounts: bytes) -> int:
        """Deposit on the venue's chain, wait until that is agreed, and return the block before."""
        chain = self.cluster.spec.chain(self.venue.chain)
        wallet = self.cluster.wallets[chain.id]
        calls = [deposit_calls(chain, wallet.address, account, 1_000) for account in accounts]
        before = await self._head()
        await wallet.send(*(call for deposit in calls for call in deposit))
        is_agreed = cut_passed(chain.id, await self._head())
        await self.cluster.wait("the deposit", is_agreed, WAIT_S, self.members[:1])
        return before

    async def _head(self) -> int:
        return int(await self.venue.rpc.call("eth_blockNumber"), 16)

    async def _until_equity(self, account: bytes, *, is_positive: bool) -> None:
        async def is_agreed() -> bool:
            path = f"/account?id=0x{account.hex()}"
            rows = [await get_json("127.0.0.1", member.http_port, path) for member in self.members]
            return all(row and bool(row.get("equity_uusd")) == is_positive for row in rows)

        await until("the account's equity on all members", is_agreed, WAIT_S)

    async def omitted_logs(self) -> None:
        """A member's only endpoint omits one of two deposits."""
        member = self.members[3]
        file = trio.Path(member.home / "keeper.toml")
        settings = await file.read_text()
        async with serve(OmittingEndpoint(self.venue.url)) as url:
            await member.stop()
            await file.write_text(settings.replace(self.venue.url, url))
            await member.start()
            await self.until_sealing(self.members)
            await self._deposit(OMITTED_ACCOUNT, b"\x22" * 32)
            for text in ("index_differs", url):
                await self._until_reported(text, [member])
            await self._until_equity(OMITTED_ACCOUNT, is_positive=True)
            await self.until_sealing(self.members)
            await member.stop()
        await file.write_text(settings)
        await self.follow("An endpoint omits logs", [member])

    async def lost_disk(self) -> None:
        """A member has only its operator key left."""
        member = self.members[1]
        assert member.keys is not None
        await member.stop()
        shutil.rmtree(member.home)
        member.home.with_suffix(".key").write_text(member.keys.operator.hex())
        init, start = self.sections["With the operator key"]
        status, doctor = self.sections["Recover from an incident"]
        ports = f"--p2p-port={member.p2p_port}", f"--http-port={member.http_port}"
        await self.run(member, init, *ports, "--quick-keys")
        file = member.home / "keeper.toml"
        file.write_text(file.read_text().replace("/ip4/0.0.0.0/", "/ip4/127.0.0.1/"))
        assert "FAIL key_share" in await self.run(member, doctor, status=1)
        await self.run(member, start)
        await self.until_sealing(self.members)
        assert (member.home / "keys" / "restored").exists(), "its earlier votes were ignored"
        await self.run(member, status)
        assert "has its share" in await self.run(member, doctor)

    async def two_restores(self) -> None:
        """Two members restore fresh backups at the same time."""
        restored = self.members[2:]
        await self.follow("What to keep", restored)
        for member in restored:
            await member.stop()
            shutil.rmtree(member.home)
        await self.follow("With a backup", restored)
        await self._until_reported("lost its vote log", self.members)
        await self._until_all("the halt", lambda status: bool(status.get("stalled")), restored)
        await self.follow("The network has halted", restored, "--yes")

    async def first_member_away(self) -> None:
        """All members are killed, and all but the bootstrap peer return."""
        await kill_all(self.members)
        await self.follow("Members were stopped", self.members[1:])
        await self.until_sealing(self.members[1:])
        await self.members[0].start()

    async def reverted_block(self) -> None:
        """The venue's chain loses a final deposit, and keeps an earlier one."""
        show, lift = self.sections["A chain reverts a final block"]
        governor, account, hub = self.members[0], b"\x33" * 32, self.cluster.hub

        async def has_cursed(*counts: int) -> bool:
            await trio.sleep(2)  # each poll starts a process
            rows = json.loads(await self.run(governor, show, "--json"))
            return tuple(len(row["cursed"]) for row in rows) == counts

        await self._deposit(earlier := b"\x55" * 32)
        before = await self._deposit(account)
        await self._until_equity(account, is_positive=True)
        await self.venue.rpc.call("anvil_reorg", [await self._head() - before + 1, []])
        await self.venue.rpc.call("evm_setTime", [CLOCK.unix_s()])  # the reorg has set it back
        await self._until_reported("violated its finality", self.members)
        await until("the curse of the venue alone", lambda: has_cursed(0, 6), WAIT_S)
        hub_head = int(await hub.rpc.call("eth_blockNumber"), 16)
        await self.cluster.wait("the hub's progress", cut_passed(hub.chain, hub_head), WAIT_S)
        await self.run(governor, lift, status=1)  # reverted decisions are valid for an hour
        votes = [await self.run(member, lift, "--now") for member in self.members[:3]]
        assert ["lifted" in vote for vote in votes] == [False, False, True]
        await self._until_all(
            "the end of the curse",
            lambda status: "violated its finality" not in str(status["health"]),
            self.members,
        )
        await self._deposit(b"\x44" * 32)
        await self._until_equity(b"\x44" * 32, is_positive=True)
        await self._until_equity(account, is_positive=False)
        await self._until_equity(earlier, is_positive=True)
        assert await has_cursed(0, 0)

    async def pause(self) -> None:
        """The governor pauses all chains and resumes them, but a quorum extends the pause."""
        pause, resume, extend, withdraw = self.sections["Funds are at risk"]
        assert (await self.run(self.members[0], pause)).count("done in") == 2
        await self._until_reported("the governor has paused", self.members)
        for member in self.members[:3]:
            await self.run(member, extend)
        assert (await self.run(self.members[0], resume)).count("done in") == 2
        await self._until_reported("a quorum of members has paused", self.members)
        for member in self.members[:2]:
            await self.run(member, withdraw)
        await self._until_all(
            "the end of the pause",
            lambda status: "paused" not in str(status["health"]),
            self.members,
        )


async def main() -> None:
    """Play the incidents on one network, and print the duration of each."""
    folder, *names = sys.argv[1:]
    os.environ["KEEPER_PASSWORD"] = PASSWORD
    running = devnet(Path(folder), 4, announce=print)
    async with running as cluster:
        incidents = Incidents(cluster)
        await incidents.hand_over()
        async with publishing_prices(cluster):
            await incidents.until_sealing(cluster.keepers)
            for name in names:
                started = trio.current_time()
                await getattr(incidents, name)()
                await incidents.until_sealing(cluster.keepers)
                print(f"{name}: {trio.current_time() - started:.0f} s", flush=True)
    lines = {line for section in incidents.sections.values() for line in section}
    print(f"commands not run: {sorted(lines - incidents.typed)}")


if __name__ == "__main__":
    trio.run(main)
