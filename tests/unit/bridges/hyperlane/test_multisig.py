"""A keeper as a Hyperlane validator: signing, frame validation, limits and relaying."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import pytest
import trio
from coincurve import PrivateKey
from eth_abi.abi import encode

from keeper.bridges.hyperlane.lane import (
    DISPATCH_TOPIC,
    INSERTED_TOPIC,
    Hyperlane,
    HyperlaneDeployment,
)
from keeper.bridges.hyperlane.multisig import MessageTree, Validator
from keeper.bridges.message import HyperlaneMessage
from keeper.bridges.origin import MAX_EARLY_FRAMES
from keeper.bridges.origins import origins_of
from keeper.bridges.port import (
    BridgeCall,
    Crossing,
    LaneTerms,
    LaneTiming,
    Stage,
    build_lane,
    step_calls,
)
from keeper.bridges.relayer import BridgeRelayer
from keeper.chain.port import RECENT_STATES, BlockRef, Header, Level, Log, Simulation
from keeper.common.abi import word
from keeper.common.crypto.ecdsa import CURVE_ORDER, sign, signer_of
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.plan import Step, StepKind
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, ChainId, Timestamp, Wei, symbol
from keeper.settings.keys import address_of

HOME, AWAY = ChainId(1), ChainId(2)
USDC = symbol("USDC")
KEYS = tuple(keccak(bytes([place])) for place in range(4))
VALIDATORS = tuple(map(address_of, KEYS))
HOOK, BOX, ME = b"\x0a" * 20, b"\x0b" * 20, b"\x0c" * 20
ENDS = (
    HyperlaneDeployment(HOME, 1, b"\x01" * 20, BOX, HOOK, b"\x0d" * 20, b"\x0e" * 20),
    HyperlaneDeployment(AWAY, 2, b"\x02" * 20, b"\x1b" * 20, b"\x1a" * 20, b"\x1d" * 20),
)


def route(threshold: int = 3) -> Hyperlane:
    return Hyperlane(
        USDC, ENDS, VALIDATORS, threshold, verifier=keccak(b"us"), timing=LaneTiming(1000, 9000)
    )


def message(nonce: int, amount: int = 7, recipient: bytes = ME) -> HyperlaneMessage:
    body = word(recipient) + amount.to_bytes(32, "big")
    return HyperlaneMessage(nonce, 1, word(ENDS[0].router), 2, word(ENDS[1].router), body)


def validator(place: int) -> Validator:
    return Validator(
        1, HOOK, VALIDATORS, 3, KEYS[place], lambda raw: route().decode_transfer(raw) is not None
    )


def signed_insert(member: Validator, message_id: bytes, index: int) -> bytes | None:
    checkpoint = member.on_insert(message_id, index)
    return None if checkpoint is None else member.sign(checkpoint)


def is_ready(member: Validator, nonce: int = 0) -> bool:
    return member.turn(message(nonce).id) is not None


def validator_after(place: int, count: int = 1) -> tuple[Validator, list[bytes]]:
    """Return a validator that has signed `count` messages, and its frames."""
    member, frames = validator(place), []
    for nonce in range(count):
        member.on_dispatch(message(nonce).encode())
        frame = signed_insert(member, message(nonce).id, nonce)
        assert frame is not None
        frames.append(frame)
    return member, frames


def test_a_message_is_ready_at_the_threshold_with_signatures_in_multisig_order() -> None:
    member, _ = validator_after(3)
    assert not is_ready(member)
    assert member.receive(validator_after(1)[1][0]) is None
    assert not is_ready(member)
    assert member.receive(validator_after(0)[1][0]) is None
    raw, metadata = member.proven(message(0).id)
    assert (raw, member.turn(message(0).id)) == (message(0).encode(), 3)
    signatures = [metadata[68 + 65 * at :][:65] for at in range(3)]
    assert len(metadata) == 68 + 3 * 65
    expected = [validator_after(place)[1][0][-65:] for place in (0, 1, 3)]
    assert signatures == expected
    member.forget(message(0).id)
    assert not is_ready(member)


def test_frames_that_arrive_before_finality_count_later() -> None:
    member = validator(0)
    for place in (1, 2):
        assert member.receive(validator_after(place)[1][0]) is None
    assert member.receive(validator_after(2)[1][0]) is Reason.DUPLICATE
    member.on_dispatch(message(0).encode())
    assert not is_ready(member)
    assert signed_insert(member, message(0).id, 0) is not None
    assert is_ready(member)


def test_invalid_frames_are_rejected() -> None:
    member, (own,) = validator_after(0)
    good = validator_after(1)[1][0]
    elsewhere = sign(keccak(b"outsider"), keccak(b"anything"))
    assert member.receive(good[:-1]) is Reason.MALFORMED
    assert member.receive(b"\0\0\0\x09" + good[4:]) is Reason.WRONG_CONFIG
    assert member.receive(good[:-65] + elsewhere) is Reason.BAD_SIGNATURE
    assert member.receive(good[:-1] + b"\x05") is Reason.BAD_SIGNATURE
    assert member.receive(own) is Reason.DUPLICATE
    # a validator that signs another root for the same leaf has signed a false checkpoint
    byzantine = validator(1)
    byzantine.tree.insert(keccak(b"made up"))
    byzantine.on_dispatch(message(0).encode())
    other = signed_insert(byzantine, message(0).id, 1)
    assert other is not None
    assert member.receive(other) is Reason.OTHER_ROOT
    assert member.receive(good) is None
    assert not is_ready(member)
    member.forget(message(0).id)
    assert member.receive(validator_after(2)[1][0]) is Reason.STALE


def test_an_early_frame_over_another_root_never_counts() -> None:
    member, byzantine = validator(0), validator(1)
    byzantine.tree.insert(keccak(b"made up"))
    byzantine.on_dispatch(message(0).encode())
    frame = signed_insert(byzantine, message(0).id, 1)
    assert frame is not None
    assert member.receive(frame) is None  # not known to be false yet
    assert member.receive(validator_after(2)[1][0]) is None
    member.on_dispatch(message(0).encode())
    assert signed_insert(member, message(0).id, 0) is not None
    assert not is_ready(member)
    assert member.receive(validator_after(3)[1][0]) is None
    assert is_ready(member)


def test_only_canonical_signatures_are_accepted() -> None:
    digest = keccak(b"digest")
    good = sign(KEYS[0], digest)
    assert signer_of(digest, good) == VALIDATORS[0]
    s = CURVE_ORDER - int.from_bytes(good[32:64], "big")
    twin = good[:32] + s.to_bytes(32, "big") + bytes([55 - good[64]])
    assert signer_of(digest, twin) is None
    for bad in (b"", good[:64], bytes(64) + b"\x1b", good[:64] + b"\0"):
        assert signer_of(digest, bad) is None
    public = PrivateKey(KEYS[0]).public_key.format(compressed=False)
    assert keccak(public[1:])[12:] == VALIDATORS[0]


def test_only_served_messages_are_signed_each_once_and_every_leaf_counts() -> None:
    member = validator(0)
    foreign = replace(message(0), recipient=word(ME))
    odd = replace(message(0), body=b"short")
    for raw in (foreign.encode(), odd.encode(), b"\x03", b""):
        member.on_dispatch(raw)
    assert signed_insert(member, foreign.id, 0) is None
    assert signed_insert(member, odd.id, 1) is None
    with pytest.raises(ValueError, match="received leaf 3, but expected leaf 2"):
        signed_insert(member, message(1).id, 3)
    member.on_dispatch(message(1).encode())
    assert signed_insert(member, message(1).id, 2) is not None
    assert signed_insert(member, message(1).id, 3) is None, (
        "a leaf put in again is not signed again"
    )
    tree = MessageTree()
    for leaf in (foreign.id, odd.id, message(1).id, message(1).id):
        tree.insert(leaf)
    assert member.tree.root == tree.root


def test_early_frames_are_bounded_and_no_signed_message_is_dropped() -> None:
    member, _ = validator_after(0, 300)
    assert len({member.proven(message(nonce).id) for nonce in range(300)}) == 300
    hoarder = validator(1)
    _, frames = validator_after(2, MAX_EARLY_FRAMES + 20)
    assert {hoarder.receive(frame) for frame in frames} == {None}
    assert (hoarder.receive(frames[20]), hoarder.receive(frames[19])) == (Reason.DUPLICATE, None)


# --- the port


def step(**changes: Any) -> Step:
    args = {"amount": 100, "asset": USDC, "destination": AWAY, "least_out": 100, **changes}
    present = tuple((name, value) for name, value in args.items() if value is not None)
    return Step("move", HOME, StepKind.BRIDGE, ENDS[0].router, present)


def test_a_plan_step_becomes_an_approval_and_a_transfer() -> None:
    bridge = route()
    allow, transfer = step_calls([bridge], step(), ME, LaneTerms(value=5), 5)
    assert (allow.to, allow.value) == (ENDS[0].token, 0)
    assert (transfer.to, transfer.value) == (ENDS[0].router, 5)
    assert transfer.data[36:68] == word(ME)
    (other,) = step_calls([bridge], step(recipient=b"\x07" * 20), ME, LaneTerms(), 0)[1:]
    assert other.data[36:68] == word(b"\x07" * 20)


@pytest.mark.parametrize(
    ("given", "terms", "why"),
    [
        (step(amount=None), LaneTerms(), "does not specify"),
        (step(recipient=b"\x07"), LaneTerms(), "recipient"),
        (step(destination=9), LaneTerms(), "no bridge"),
        (replace(step(), venue=b"\x99" * 20), LaneTerms(), "no bridge"),
        (replace(step(), kind=StepKind.SWAP), LaneTerms(), "does not specify"),
        (step(), LaneTerms(fault="stopped"), "must not be used: stopped"),
        (step(), LaneTerms(capacity=99), "at most 99"),
        (step(), LaneTerms(value=10), "charges 10 wei, above the limit of 9"),
        (step(), LaneTerms(fee_ppm=1), "would deliver 99, below the minimum of 100"),
        (step(least_out=0), LaneTerms(fee_fixed=100), "would deliver 0, below the minimum of 1"),
    ],
)
def test_invalid_bridge_steps_are_rejected(given: Step, terms: LaneTerms, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        step_calls([route()], given, ME, terms, 9)


def test_a_lane_has_the_quoted_fee_and_capacity() -> None:
    crossing = Crossing(HOME, AWAY, USDC)
    lane = build_lane(route(), crossing, LaneTerms(3, 40, 9, 1000), native_cost=2)
    assert (lane.fee_fixed, lane.fee_ppm, lane.capacity, lane.p95_ms) == (5, 40, 1000, 9000)
    assert not lane.cursed
    assert build_lane(route(), crossing, LaneTerms(fault="x")).cursed


# --- the relayer, with a dishonest endpoint


@dataclass
class DishonestChain:
    """A chain port that returns the configured logs, which may be incomplete."""

    logs: list[Log]
    root: bytes
    reads: int = 0
    now: int = 0
    done: bytes = bytes(32)

    async def head(self, level: Level = Level.UNSAFE) -> Header:
        ref = BlockRef(HOME, BlockNumber(5), b"\x05" * 32)
        return Header(ref, b"", Timestamp(self.now), b"", b"", Wei(0), 0, 0)

    async def block(self, block_hash: bytes) -> Header | None:
        return await self.head() if block_hash == b"\x03" * 32 else None

    async def history(self, *_: object) -> Sequence[Log]:
        self.reads += 1
        return self.logs

    async def call(self, to: bytes, data: bytes, at: BlockRef) -> bytes:
        return self.root if to == HOOK else self.done

    async def calls(self, calls, at):
        return [Simulation(ok=True, output=await self.call(it.to, it.data, at)) for it in calls]


def tree_of(count: int) -> MessageTree:
    tree = MessageTree()
    for nonce in range(count):
        tree.insert(message(nonce).id)
    return tree


def dispatched(sent: HyperlaneMessage, index: int) -> list[Log]:
    ref = BlockRef(HOME, BlockNumber(3), b"\x03" * 32)
    leaf = encode(["bytes32", "uint32"], [sent.id, index])
    return [
        Log(ref, 2 * index, b"t", BOX, (DISPATCH_TOPIC,), encode(["bytes"], [sent.encode()])),
        Log(ref, 2 * index + 1, b"t", HOOK, (INSERTED_TOPIC,), leaf),
    ]


def logs_of(count: int) -> list[Log]:
    return [log for nonce in range(count) for log in dispatched(message(nonce), nonce)]


async def bring(_: BridgeCall) -> bool:
    raise AssertionError("nothing is ready")


async def test_no_frame_is_broadcast_if_the_leaves_do_not_match_the_hooks_root() -> None:
    tree = tree_of(3)
    byzantine = DishonestChain(logs_of(2), tree.root)
    broadcasts: list[bytes] = []

    chains: Any = {HOME: byzantine, AWAY: DishonestChain([], MessageTree().root)}
    relayer = BridgeRelayer(
        origins_of([route()], KEYS[0]), Store(":memory:"), chains, broadcasts.append, bring
    )
    (followed, _) = relayer.origins
    for logs in (logs_of(2), logs_of(3)[2:], logs_of(3)[:-1], [*logs_of(3), *logs_of(1)]):
        byzantine.logs = logs
        with pytest.raises(RemoteFault, match="endpoint_lied"):
            await followed.follow()
        assert broadcasts == []
        assert followed.next_block == 0
    byzantine.logs = logs_of(3)
    await followed.follow()
    assert [frame[8:40] for frame in broadcasts] == [message(nonce).id for nonce in range(3)]
    await followed.follow()
    assert byzantine.reads == 5, "what was read is not read again"
    assert relayer.receive_frame(b"") is Reason.MALFORMED
    assert relayer.receive_frame(b"\0\0\0\x09" + broadcasts[0][4:]) is None
    assert relayer.receive_frame(broadcasts[0]) is Reason.DUPLICATE
    await trio.lowlevel.checkpoint()


class Rollup(DishonestChain):
    """Its head is block 1,000, and its final block is 5."""

    async def head(self, level: Level = Level.UNSAFE) -> Header:
        return (await self.by_number([5 if level is Level.FINAL else 1_000]))[0]

    async def by_number(self, numbers: Sequence[int]) -> list[Header]:
        header = await super().head()
        return [replace(header, ref=replace(header.ref, number=number)) for number in numbers]

    async def call(self, to: bytes, data: bytes, at: BlockRef) -> bytes:
        assert 1_000 - at.number < RECENT_STATES
        return await super().call(to, data, at)


async def test_a_recent_root_verifies_the_leaves_and_only_final_ones_are_signed() -> None:
    tree = tree_of(3)
    unfinal = [replace(log, block=replace(log.block, number=900)) for log in logs_of(3)[4:]]
    home = Rollup(logs_of(1) + unfinal, tree.root)
    chains: Any = {HOME: home, AWAY: DishonestChain([], MessageTree().root)}
    broadcasts: list[bytes] = []
    relayer = BridgeRelayer(
        origins_of([route()], KEYS[0])[:1], Store(":memory:"), chains, broadcasts.append, None
    )
    with pytest.raises(RemoteFault):
        await relayer.origins[0].follow()
    (failed,) = relayer.pending()
    assert "do not give the hook's root" in failed.cause
    home.logs = logs_of(2) + unfinal
    await relayer.origins[0].follow()
    assert [frame[8:40] for frame in broadcasts] == [message(0).id, message(1).id]
    waiting = [(work.about, work.cause) for work in relayer.pending()]
    assert waiting == [(message(nonce).id, "it has too few signatures") for nonce in (0, 1)]


async def test_a_restarted_validator_continues_its_tree_and_signs_the_same_frames():
    store, tree, frames = Store(":memory:"), MessageTree(), []
    for first, count in ((0, 5), (5, 8)):
        for nonce in range(first, count):
            tree.insert(message(nonce).id)
        home = Rollup(logs_of(count)[2 * first :], tree.root)
        chains = {HOME: home, AWAY: DishonestChain([], b"")}
        relayer = BridgeRelayer(origins_of([route()], KEYS[0]), store, chains, frames.append, None)
        relayer.origins[0].next_block = 0  # the stub's final block does not advance
        await relayer.origins[0].follow()
    await relayer.origins[0].deliver()
    assert frames[-8:] == validator_after(0, 8)[1]


async def test_the_latency_of_other_senders_messages_is_observed() -> None:
    tree = tree_of(3)
    home, away = (
        DishonestChain(logs_of(3), tree.root, now=100),
        DishonestChain([], MessageTree().root, now=130),
    )
    observed: list[tuple[str, Crossing, int]] = []

    chains: Any = {HOME: home, AWAY: away}
    origins = origins_of([route()], KEYS[0])
    relayer = BridgeRelayer(
        origins,
        Store(":memory:"),
        chains,
        lambda _: None,
        bring,
        lambda *arguments: observed.append(arguments),
    )
    (followed, _) = relayer.origins
    await followed.follow()
    assert observed == []
    away.done = (1).to_bytes(32, "big")
    await followed.undelivered()
    assert observed == [("hyperlane", Crossing(HOME, AWAY, USDC), 30_000)] * 3
    assert followed.backlog.waiting == {}
    await followed.undelivered()
    assert len(observed) == 3, "each is observed once"


async def test_one_dead_destination_does_not_stop_the_others() -> None:
    third = ChainId(3)
    end = HyperlaneDeployment(third, 3, b"\x03" * 20, b"\x2b" * 20, b"\x2a" * 20, b"\x2d" * 20)
    bridge = Hyperlane(
        USDC, (*ENDS, end), VALIDATORS, 1, verifier=keccak(b"us"), timing=LaneTiming(1000, 9000)
    )
    away = message(0)
    further = replace(message(1), destination=3, recipient=word(end.router))
    tree, logs = MessageTree(), []
    for index, one in enumerate((away, further)):
        tree.insert(one.id)
        logs += dispatched(one, index)

    class Dead(DishonestChain):
        async def head(self, level: Level = Level.UNSAFE) -> Header:
            raise RemoteFault("endpoint", Reason.ENDPOINT_DOWN)

    broadcasts: list[bytes] = []
    deliveries: list[BridgeCall] = []

    async def bring(one: BridgeCall) -> bool:
        deliveries.append(one)
        raise RemoteFault("endpoint", Reason.ENDPOINT_DOWN)

    chains: Any = {
        HOME: DishonestChain(logs, tree.root),
        AWAY: Dead([], b""),
        third: DishonestChain([], MessageTree().root),
    }
    relayer = BridgeRelayer(
        origins_of([bridge], KEYS[0]),
        Store(":memory:"),
        chains,
        broadcasts.append,
        bring,
        turn_s=0.0,
    )
    followed = relayer.origins[0]
    await followed.follow()
    assert [frame[8:40] for frame in broadcasts] == [further.id]
    await followed.deliver()
    assert [call.chain for call in deliveries] == [third]
    assert {frame[8:40] for frame in broadcasts} == {away.id, further.id}, "frames are rebroadcast"
    await followed.deliver()
    assert len(deliveries) == 2, "with turn_s=0 it retries at once"


def test_empty_replies_mean_sent_and_foreign_messages_are_not_decoded() -> None:
    bridge = route()
    crossing = Crossing(HOME, AWAY, USDC)
    transfer = bridge.decode_transfer(message(1).encode())
    assert transfer is not None
    assert bridge.stage(transfer, [b""]) is bridge.stage(transfer, []) is Stage.SENT
    assert bridge.stage(transfer, [(1).to_bytes(32, "big")]) is Stage.ARRIVED
    assert transfer.crossing == crossing
    assert bridge.decode_transfer(replace(message(1), origin=2, destination=1).encode()) is None
    assert bridge.decode_transfer(replace(message(1), destination=1).encode()) is None
    assert bridge.decode_transfer(replace(message(1), destination=9).encode()) is None
    long = replace(message(1), body=b"\x01" + message(1).body[1:])
    assert bridge.decode_transfer(long.encode()) is None
