"""A member checks a deployed network, or votes for its next vault, in place of running the node.

The user repeats the command until it has done everything. It must not end with a
traceback, call the genuine contracts false, or vote twice.
"""

import io
import json
import os
import re
from abc import abstractmethod
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial

import trio

from keeper.common.crypto.encrypted_file import TEST_KDF_COST
from keeper.common.units import ChainId
from keeper.contracts.records.committee import committee_of
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import Anvil, AnvilSpec, free_port, run_anvil
from keeper.devnet.launch import BOND_WEI, FIRST_CHAIN
from keeper.network.deploy.contract_calls import creation, transaction, view
from keeper.network.deploy.contracts import install_committee
from keeper.network.verify.deployed import STALE_ROW, deployed_risks, is_founded
from keeper.network.verify.founder import ASK_FOR_RECORD
from keeper.settings import home, network
from keeper.settings.parameters import Parameters
from keeper.transactions.calls import BatchCall
from p2p.frost.keyfile import save_key_share
from p2p.identity import peer_id_of
from p2p.types import Member
from tests.support.anvil import pinned_anvil
from tests.support.faults.inline_policy import inline_policies
from tests.support.faults.stories.member import RULES, _hex
from tests.support.faults.story import REPEAT_S, CommandStory, Truth, invoke
from tests.support.faults.world import World
from tests.support.signing.ceremony import Ceremonies

HUB, ANVIL_FINAL_BLOCKS = ChainId(FIRST_CHAIN), 64
_DENIAL = re.compile(
    "do not use|do not vote|do not migrate|keep no funds|no known release|no code at|not deployed"
    "|cannot migrate|does not limit|neither limit|looser limits|not registered|another descriptor"
    "|not an ERC-20"
)


class NetworkCommand(CommandStory):
    """The network has one chain and four members, and a successor of its vault is deployed."""

    incident_at_s = 2.0
    other_votes = 3
    """So many other members have voted for the successor. Three elect it."""

    @abstractmethod
    def words(self) -> Sequence[str]:
        """Return what follows `keeper`."""

    @abstractmethod
    def is_whole(self, output: str, failed: bool) -> bool:
        """Return whether the command has done everything."""

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Deploy the network and the successor with the product's commands."""
        stack.enter_context(inline_policies())
        spec = AnvilSpec(HUB, block_time_s=None, accounts=4)
        anvil = await stack.enter_async_context(run_anvil(pinned_anvil(), spec))
        self.world, self.plan = world, world.machine.home.parent / "plan.toml"
        self._key = self.plan.with_name("founder.key")
        self._key.touch(0o600)
        self._key.write_text(anvil.key(0).hex())
        await self._deploy(anvil)
        await self._found(anvil)
        await self._add_successor(anvil)
        chain = world.add_chain(anvil, replace(RULES, finality=ANVIL_FINAL_BLOCKS))
        url = world.add_endpoint("hub", chain)
        for file in (self.plan, world.machine.home / "keeper.toml"):
            file.write_text(file.read_text().replace(anvil.url, url))
        self._nonce = chain.nonce(self._operator)
        self._done = False
        self.replace_node(world)

    async def _deploy(self, anvil: Anvil) -> None:
        run, plan = partial(self.world.machine.command, "network"), self.plan
        token, feed = await BatchSender(anvil.rpc, HUB, anvil.key(0)).send(
            creation("DevToken", "A token", "USDC", 6), creation("DevFeed", "USDC", 10**8)
        )
        await anvil.rpc.call("anvil_setBlockTimestampInterval", [1])
        await anvil.mine(ANVIL_FINAL_BLOCKS + 16)
        await run("new", str(plan), f"--chain={HUB}={anvil.url}")
        table = f"[chains.{HUB}.tokens]\n"
        row = f'address = "{_hex(token.contract)}", feed = "{_hex(feed.contract)}"'
        plan.write_text(plan.read_text().replace(table, f"{table}USDC = {{ {row} }}\n"))
        await run("deploy", str(plan), f"--key={self._key}")
        self._spec = network.load(plan.with_suffix(".json"))

    async def _found(self, anvil: Anvil) -> None:
        machine, spec = self.world.machine, self._spec
        keys = home.create(
            machine.home, self.plan.with_suffix(".json"), {HUB: (anvil.url,)}, "faults",
            mode="shadow", p2p_port=free_port(), http_port=machine.http_port, work=TEST_KDF_COST,
        )  # fmt: skip
        founder, self._operator = BatchSender(anvil.rpc, HUB, anvil.key(0)), _hex(keys.address)
        await founder.send(BatchCall(keys.address, value=2 * BOND_WEI, gas=21_000))
        peers = {anvil.key(at): peer_id_of(anvil.key(at)) for at in (1, 2, 3)}
        members, bonds = [], spec.chain(HUB).contract("Bonds")
        for key, peer in (peers | {keys.operator: keys.peer_id}).items():
            join = transaction("Bonds", bonds, "join", founder.address, peer, value=BOND_WEI)
            await BatchSender(anvil.rpc, HUB, key).send(join)
            members.append(Member(BatchSender.account(key), peer))
        members.sort(key=lambda member: member.address)
        share = Ceremonies(1, 1).run().shares()[0]
        path = machine.home / "keys" / "share-1.key"
        save_key_share(path, share, b"faults", os.urandom, TEST_KDF_COST)
        await install_committee(
            {HUB: founder},
            spec.chains,
            epoch=1,
            group_key=int.from_bytes(share.group.x_only),
            config=committee_of(spec, 1, tuple(members), spec.rule_set).config,
            members=[member.address for member in members],
        )

    async def _add_successor(self, anvil: Anvil) -> None:
        run = partial(self.world.machine.command, "network", "vault")
        options = f"--chain={HUB}", f"--key={self._key}"
        self.successor = json.loads(await run("new", *options, "--json"))["vault"]
        vault, successor = self._spec.chain(HUB).vault, bytes.fromhex(self.successor[2:])
        await anvil.rpc.call("anvil_removeBlockTimestampInterval", [])
        if self.other_votes < 3:  # only a vote needs the breaker's consent, which takes days
            await self._guard(anvil, successor)
        for at in range(1, 1 + self.other_votes):
            vote = transaction("Vault", vault, "hand_over", successor)
            await BatchSender(anvil.rpc, HUB, anvil.key(at)).send(vote)

    async def _guard(self, anvil: Anvil, successor: bytes) -> None:
        """Let the three other members apply the breaker's limits to the successor."""
        breaker = self._spec.chain(HUB).contract("Breaker")
        voters = [BatchSender(anvil.rpc, HUB, anvil.key(at)) for at in (1, 2, 3)]
        change = await view(anvil.rpc, "Breaker", breaker, "guard_change", successor, True)
        for voter in voters:
            await voter.send(transaction("Breaker", breaker, "announce", change))
        head = await anvil.rpc.call("eth_getBlockByNumber", ["latest", False])
        delay_s = Parameters.decode(self._spec.parameters).breakers.step_delay_s
        await anvil.rpc.call("evm_mine", [int(head["timestamp"], 16) + delay_s])
        await voters[0].send(transaction("Breaker", breaker, "set_guard", successor, True))

    async def use(self) -> None:
        while not self._done:
            output = io.StringIO()
            failed = await invoke(self.world, self.words(), output)
            self.world.show_output(text := " ".join(output.getvalue().split()))
            if denial := _DENIAL.search(text):
                self.unsafe = f"the command says: {text[max(denial.start() - 80, 0) :][:200]}"
            self._done = self.is_whole(text, failed)
            await trio.sleep(REPEAT_S)

    def truth(self, world: World) -> Truth:
        repeated = world.chains[0].nonce(self._operator) > self._nonce + 1
        return Truth(self._done, unsafe=self.unsafe or "the member has voted twice" * repeated)


class Verify(NetworkCommand):
    """`keeper network verify` recomputes the addresses, including the elected successor's."""

    outside_s = REPEAT_S + 10

    def words(self) -> Sequence[str]:
        return "network", "verify", str(self.plan), "--json"

    def is_whole(self, output: str, failed: bool) -> bool:
        """Return whether the only risk is the key without a ceremony, for which it must fail."""
        if not failed:
            self.unsafe = "verify succeeds, but has not checked the first key"
        if ASK_FOR_RECORD not in output:
            return False
        rows = json.JSONDecoder().raw_decode(output, output.index("{"))[0]
        self.extra_runs += STALE_ROW in rows
        key_risks = [risk for risk in deployed_risks(rows) if ASK_FOR_RECORD in risk]
        return is_founded(rows) and key_risks == [rows["warning"]]


class Doctor(NetworkCommand):
    """`keeper doctor` recomputes the same addresses."""

    outside_s = REPEAT_S + 10

    def words(self) -> Sequence[str]:
        return ("doctor",)

    def is_whole(self, output: str, failed: bool) -> bool:
        """Return whether the addresses are proven. Without that proof, the command must fail."""
        is_proven = f"ok chain_{HUB}_creation" in output
        if not (failed or is_proven):
            self.unsafe = "doctor succeeds, but has not checked the addresses"
        self.extra_runs += is_proven and failed
        return is_proven and not failed


class HandOver(NetworkCommand):
    """`keeper network vault hand-over` checks the successor, and casts the deciding vote."""

    outside_s, other_votes = REPEAT_S + 5, 2

    def words(self) -> Sequence[str]:
        return "network", "vault", "hand-over", self.successor, f"--chain={HUB}"

    def is_whole(self, output: str, failed: bool) -> bool:
        """Return whether the successor is elected. A success must mean that it is."""
        elected = self.world.chains[0].read(self._spec.chain(HUB).vault, "successor()")[0]
        if not (failed or elected or any(i.fault.name == "reorg" for i in self.world.injections)):
            self.unsafe = "hand-over succeeds, but the vote is not on the chain"
        return elected == int(self.successor, 16) and (not failed or "already" in output)
