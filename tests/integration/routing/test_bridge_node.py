"""Four keepers wired as nodes: real libp2p, real executors and Hyperlane's real contracts."""

import json
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from keeper.bridges.hyperlane.multisig import HYPERLANE_FRAME
from keeper.bridges.port import LaneTerms, Stage
from keeper.common.errors import ConfigError
from keeper.common.reasons import Reason
from keeper.route.files import parse_graph
from p2p.scoring import ACCEPT, Ignore, Reject
from tests.support.anvil import anvil_binary
from tests.support.bridges.hyperlane import CHAINS, KEYS, VERIFIER, bridged
from tests.support.bridges.node import home_of, keeper, relayers_of
from tests.support.commands import invoke_in_thread
from tests.support.peers.ports import free_ports
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil, pytest.mark.npm, pytest.mark.libp2p]
__all__ = ["anvil_binary"]


async def test_the_lanes_command_shows_the_on_chain_state(
    anvil_binary: Path, tmp_path: Path
) -> None:
    async with bridged(anvil_binary) as env:
        home_of(env, tmp_path)
        for site in env.sites.values():
            await site.harness.anvil.mine(3)

        async def shown(*options: str) -> str:
            arguments = ["route", "lanes", "--home", str(tmp_path), *options]
            done = await invoke_in_thread(*arguments)
            assert done.exit_code == 0, done.output
            return done.output

        first, second = json.loads(await shown("--json"))["lanes"]
        assert (first["cursed"], second["cursed"]) == (False, False)
        assert (first["origin"], first["verifier"]) == (CHAINS[0], "0x" + VERIFIER.hex())
        assert second["capacity"] == "0", "nothing is locked there yet"
        assert " ok" in await shown()
        graph = tmp_path / "graph.json"
        graph.write_text(await shown("--json"))
        assert (
            parse_graph(graph.read_text(), "graph").lanes[0].bridge
            == env.route.deployments[0].router
        )
        await env.synthetic.tx("enrollRemoteRouter", CHAINS[0], b"\x66" * 32)
        await env.sites[CHAINS[1]].harness.anvil.mine(3)
        assert [row["cursed"] for row in json.loads(await shown("--json"))["lanes"]] == [True, True]


async def test_keepers_over_gossip_deliver_a_transfer_once(anvil_binary: Path) -> None:
    async with bridged(anvil_binary) as env, AsyncExitStack() as stack:
        nursery = await stack.enter_async_context(trio.open_nursery())
        stack.callback(nursery.cancel_scope.cancel)
        ports = free_ports(len(KEYS))
        executors = [await keeper(env, me, ports, nursery) for me in range(len(KEYS))]
        here, there = (env.sites[chain] for chain in CHAINS)
        alice = here.harness.accounts[5]
        await env.token.tx("mint", 10**9, sender=alice)
        terms: LaneTerms = await env.terms(0)
        crossing = env.route.crossings()[0]
        raw = bytes.fromhex(alice[2:])
        sends = env.route.sends(crossing, 10**9, raw, raw, terms)
        receipts = await here.run(sends, alice)
        (transfer,) = env.route.sent(crossing, receipts[-1].logs)
        with fail_after(45):
            while True:
                replies = await env.answers(env.route.arrival_reads(transfer))
                if env.route.stage(transfer, replies) is Stage.ARRIVED:
                    break
                await trio.lowlevel.checkpoint()
        assert await env.synthetic.call("balanceOf", alice) == 10**9
        counts = [
            int(await there.harness.anvil.rpc.call(
                "eth_getTransactionCount", ["0x" + account.hex(), "latest"]
            ), 16)
            for account in executors
        ]  # fmt: skip
        assert sum(counts) == 1, "one keeper paid for the delivery"


async def test_a_keeper_that_is_not_a_validator_relays_nothing(anvil_binary: Path) -> None:
    async with bridged(anvil_binary) as env:
        frames: list[bytes] = []
        network = SimpleNamespace(publish=lambda _topic, frame: frames.append(frame))
        idle = relayers_of(env, None, network, b"\x07" * 32)
        await idle.run()
        assert idle.on_frame(b"peer", b"anything") is ACCEPT
        assert frames == []
        validator = relayers_of(env, None, network, KEYS[0])
        assert validator.on_frame(b"peer", b"short") == Reject(Reason.MALFORMED)
        other = env.sites.pop(CHAINS[1])
        with pytest.raises(ConfigError, match="which the network does not have"):
            relayers_of(env, None, network, KEYS[0])
        env.sites[CHAINS[1]] = other
        strange = CHAINS[0].to_bytes(4, "big") + bytes(HYPERLANE_FRAME - 4)
        assert validator.on_frame(b"peer", strange) == Ignore(Reason.BAD_SIGNATURE)
