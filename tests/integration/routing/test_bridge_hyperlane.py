"""Hyperlane's real contracts between two chains: keepers sign and deliver, others cannot."""

from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from keeper.bridges.hyperlane.lane import Hyperlane, process
from keeper.bridges.hyperlane.multisig import MessageTree, metadata_of
from keeper.bridges.message import checkpoint_digest
from keeper.bridges.port import BridgeCall, Stage, Transfer, build_lane, step_calls
from keeper.bridges.reader import read_lanes
from keeper.common.abi import calldata, decode_output, word
from keeper.common.crypto.ecdsa import sign
from keeper.common.hashing import keccak
from keeper.common.plan import Step, StepKind
from keeper.route.congestion import LaneHistory, ObservedDelivery
from tests.support.anvil import anvil_binary
from tests.support.bridges.hyperlane import (
    CHAINS,
    KEYS,
    THRESHOLD,
    USDC,
    VERIFIER,
    Bridged,
    Site,
    bridged,
)
from tests.support.bridges.relayers import running
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
__all__ = ["anvil_binary"]
HOME, AWAY = CHAINS
ALICE, BOB = 5, 6
"""Accounts of the chains."""


def raw(site: Site, person: int) -> bytes:
    return bytes.fromhex(site.harness.accounts[person][2:])


async def send(env: Bridged, place: int, amount: int, sender: int, to: int) -> Transfer:
    """Move USDC over a crossing by a plan step, and return the transfer its receipt shows."""
    route, crossing = env.route, env.route.crossings()[place]
    site = env.sites[crossing.origin]
    step = Step(
        "move", crossing.origin, StepKind.BRIDGE, route.address(crossing),
        (
            ("amount", amount), ("asset", USDC), ("destination", crossing.destination),
            ("least_out", amount), ("recipient", raw(site, to)),
        ),
    )  # fmt: skip
    terms = await env.terms(place)
    sends = step_calls([route], step, raw(site, sender), terms, 10**18)
    receipts = await site.run(sends, site.harness.accounts[sender])
    (transfer,) = route.sent(crossing, receipts[-1].logs)
    assert (transfer.amount, transfer.recipient) == (amount, raw(site, to))
    return transfer


async def stage(env: Bridged, transfer: Transfer) -> Stage:
    return env.route.stage(transfer, await env.answers(env.route.arrival_reads(transfer)))


async def checkpoint(env: Bridged, transfer: Transfer, keys: list[bytes]) -> BridgeCall:
    """Return the delivery of the newest message with these keys' signatures, in this order."""
    crossing = transfer.crossing
    end, hook = env.route.deployment(crossing.origin), env.sites[crossing.origin].parts["hook"]
    root, index = await hook.call("latestCheckpoint")
    digest = checkpoint_digest(end.domain, word(end.hook), root, index, transfer.id)
    metadata = metadata_of(end.hook, root, index, [sign(key, digest) for key in keys])
    return process(env.route.deployment(crossing.destination), metadata, transfer.payload)


async def test_the_real_multisig_takes_t_ordered_signatures_and_nothing_less(
    anvil_binary: Path,
) -> None:
    async with bridged(anvil_binary) as env:
        there = env.sites[AWAY]
        await env.token.tx("mint", 10**12, sender=env.sites[HOME].harness.accounts[ALICE])
        transfer = await send(env, 0, 10**9, ALICE, BOB)
        first, second, third, fourth = KEYS
        outsider = keccak(b"outsider")
        for wrong in (
            [first, second],
            [first, second, second],
            [second, first, third],
            [third, second, first],
            [first, second, outsider],
        ):
            refused = await there.attempt(await checkpoint(env, transfer, wrong))
            assert not refused.succeeded
            assert await stage(env, transfer) is Stage.SENT
        good = await checkpoint(env, transfer, [first, third, fourth])
        forged = transfer.payload[:-1] + b"\x07"
        changed = BridgeCall(
            good.chain, good.to, calldata("process(bytes,bytes)", *_parts(good, forged))
        )
        assert not (await there.attempt(changed)).succeeded
        (receipt,) = await there.run([good])
        assert await stage(env, transfer) is Stage.ARRIVED
        proof = env.route.delivery(transfer, receipt.logs)
        assert proof is not None
        assert proof.block == receipt.block
        assert env.route.delivery(replace(transfer, amount=1), receipt.logs) is None
        assert env.route.delivery(replace(transfer, id=keccak(b"x")), receipt.logs) is None
        assert not (await there.attempt(good)).succeeded, "a message is delivered once"


def _parts(sent: BridgeCall, message: bytes) -> tuple[bytes, bytes]:
    metadata, _ = decode_output(("bytes", "bytes"), sent.data[4:])
    return metadata, message


async def test_the_local_tree_has_the_same_root_as_the_hook(anvil_binary: Path) -> None:
    async with bridged(anvil_binary) as env:
        site, tree = env.sites[HOME], MessageTree()
        mailbox, hook = site.parts["mailbox"], site.parts["hook"]
        recipient = word(raw(site, BOB))
        for number in range(6):
            data = calldata("dispatch(uint32,bytes32,bytes)", AWAY, recipient, bytes([number]))
            quote = ("quoteDispatch(uint32,bytes32,bytes)", AWAY, recipient, bytes([number]))
            fee = await mailbox.call(*quote)
            await site.run([BridgeCall(HOME, mailbox.raw, data, fee)])
            tree.insert(await mailbox.call("latestDispatchedId"))
            assert (tree.root, tree.count - 1) == tuple(await hook.call("latestCheckpoint"))


def bridge_relayers(
    env: Bridged, silent: frozenset[int] = frozenset()
) -> AbstractAsyncContextManager[list[bytes]]:
    """Run four connected relayers, except the silent ones. Yields the published frames."""
    return running(env.route, KEYS, env.sites, silent)


async def arrival(env: Bridged, transfer: Transfer) -> None:
    with fail_after(30):
        while await stage(env, transfer) is not Stage.ARRIVED:
            await trio.lowlevel.checkpoint()


async def test_keepers_relay_a_warp_transfer_in_both_directions(anvil_binary: Path) -> None:
    async with bridged(anvil_binary) as env, bridge_relayers(env, frozenset({1})):
        harness = env.sites[HOME].harness
        await env.token.tx("mint", 250_000 * 10**6, sender=harness.accounts[ALICE])
        out = await send(env, 0, 250_000 * 10**6, ALICE, BOB)
        await arrival(env, out)
        assert await env.synthetic.call("balanceOf", harness.accounts[BOB]) == 250_000 * 10**6
        assert (await env.terms(1)).capacity == 250_000 * 10**6
        back = await send(env, 1, 100_000 * 10**6, BOB, ALICE)
        await arrival(env, back)
        assert await env.token.call("balanceOf", harness.accounts[ALICE]) == 100_000 * 10**6
        assert await env.synthetic.call("balanceOf", harness.accounts[BOB]) == 150_000 * 10**6
        assert (await env.terms(1)).capacity == 150_000 * 10**6


async def test_delivery_needs_the_threshold_and_foreign_messages_are_not_signed(
    anvil_binary: Path,
) -> None:
    async with bridged(anvil_binary) as env:
        site = env.sites[HOME]
        await env.token.tx("mint", 10**9, sender=site.harness.accounts[ALICE])
        mailbox = site.parts["mailbox"]
        foreign = calldata("dispatch(uint32,bytes32,bytes)", AWAY, word(raw(site, BOB)), b"hi")
        await site.run([BridgeCall(HOME, mailbox.raw, foreign, 10**18)])
        async with bridge_relayers(env, frozenset({0, 3})) as frames:
            transfer = await send(env, 0, 10**9, ALICE, BOB)
            with fail_after(30):
                while len({frame[8:] for frame in frames}) < 2:
                    await trio.lowlevel.checkpoint()
            assert {frame[8:40] for frame in frames} == {transfer.id}
            assert await stage(env, transfer) is Stage.SENT
        async with bridge_relayers(env, frozenset({0})):  # one more keeper comes
            await arrival(env, transfer)


async def test_lanes_combine_contract_state_and_observed_transfers(anvil_binary: Path) -> None:
    async with bridged(anvil_binary) as env:
        await env.token.tx("mint", 10**12, sender=env.sites[HOME].harness.accounts[ALICE])
        await send(env, 0, 10**9, ALICE, BOB)
        chains = {chain: site.chain for chain, site in env.sites.items()}
        for site in env.sites.values():
            await site.harness.anvil.mine(2)
        out, back = env.route.crossings()
        (first, _), (second, _) = await read_lanes(chains, [env.route])
        assert (second.available, first.p95_ms) == (10**9, 60_000)
        slow = LaneHistory(tuple(ObservedDelivery(0, 90_000) for _ in range(20)), 5 * 10**8, 10**7)
        seen = {
            (env.route.address(out), out): slow,
            (env.route.address(back), back): LaneHistory(cursed=True),
        }
        (first, _), (second, _) = await read_lanes(chains, [env.route], seen)
        assert (first.p95_ms, first.queue) == (90_000 + 50_000, 5 * 10**8)
        assert (first.cursed, second.cursed) == (False, True)


async def test_a_misconfigured_route_is_cursed(anvil_binary: Path) -> None:
    async with bridged(anvil_binary) as env:
        site = env.sites[AWAY]
        good = await env.terms(0)
        assert good.fault == ""
        assert good.value > 0
        lane = build_lane(env.route, env.route.crossings()[0], good)
        assert (lane.verifier, lane.cursed) == (VERIFIER, False)
        modules = site.parts["modules"]
        validator = site.harness.web3.to_checksum_address("0x" + "11" * 20)
        await modules.tx("deploy(address[],uint8)", [validator], 1)
        weak = await modules.call("getAddress(address[],uint8)", [validator], 1)
        router = env.synthetic
        await router.tx(
            "setInterchainSecurityModule(address)", site.harness.web3.to_checksum_address(weak)
        )
        bad = await env.terms(0)
        assert bad.fault == "another module checks its messages"
        assert build_lane(env.route, env.route.crossings()[0], bad).cursed
        assert (await env.terms(1)).fault == "", "the other direction is checked elsewhere"
        odd = await env.sites[HOME].harness.token("USDT", 6)
        ends = [replace(env.route.deployment(HOME), token=odd.raw), env.route.deployment(AWAY)]
        other = Hyperlane(
            USDC, ends, env.route.validators, THRESHOLD, verifier=VERIFIER,
            timing=env.route.timing,
        )  # fmt: skip
        for crossing in other.crossings():
            reads = await env.answers(other.quote_reads(crossing))
            assert (
                other.quoted(crossing, reads).fault
                == "one of its routers holds another token than the configured one"
            )
        zero = "0x" + "00" * 20
        await router.tx("setInterchainSecurityModule(address)", zero)
        assert (await env.terms(0)).fault == ""
        await router.tx("enrollRemoteRouter", HOME, word(b"\x66" * 20))
        for place in (0, 1):
            assert (await env.terms(place)).fault == "its routers are not enrolled with each other"
        fewer = Hyperlane(
            USDC, [env.route.deployment(chain) for chain in CHAINS], env.route.validators, 2,
            verifier=VERIFIER, timing=env.route.timing,
        )  # fmt: skip
        reads = await env.answers(fewer.quote_reads(fewer.crossings()[0]))
        reads[1:3] = [
            word(env.route.deployment(AWAY).router),
            word(env.route.deployment(HOME).router),
        ]
        assert "threshold" in fewer.quoted(fewer.crossings()[0], reads).fault
        assert fewer.quoted(fewer.crossings()[0], [b""] * 5).fault
