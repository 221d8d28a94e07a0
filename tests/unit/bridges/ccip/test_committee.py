"""A member of the CCIP verifier committee: signing, frame validation, limits and delivery."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest
import trio

from keeper.bridges.ccip.calls import MESSAGE_SENT, signed_digest
from keeper.bridges.ccip.committee import CCIP_FRAME, MAX_ARRIVED, MessageSigner
from keeper.bridges.ccip.config_checks import VerifierCommittee
from keeper.bridges.ccip.lane import Ccip
from keeper.bridges.origin import MAX_EARLY_FRAMES
from keeper.bridges.origins import origins_of
from keeper.bridges.port import BridgeCall, Crossing
from keeper.bridges.relayer import BridgeRelayer
from keeper.chain.port import BlockRef, Header, Level, Log, Simulation
from keeper.common.abi import decode_output
from keeper.common.crypto.ecdsa import CURVE_ORDER, sign
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, Timestamp, Wei
from keeper.settings.keys import address_of
from tests.support.bridges.ccip_lane import HERE, LANE, MESSAGE, THERE, TOKENS, sent_log, told

KEYS = tuple(keccak(bytes([place])) for place in range(4))
COMMITTEE = VerifierCommittee(b"KEEP", tuple(sorted(map(address_of, KEYS))), 3)
ORDERED = sorted(KEYS, key=address_of)
"""The keys in ascending order of address, which is the order of turns and of signatures."""


def token(committee: VerifierCommittee = COMMITTEE, **changes: Any) -> Ccip:
    here, there = replace(HERE, **changes), THERE
    return Ccip(LANE.asset, 6, [here, there], committee, verifier=LANE.verifier, timing=LANE.timing)


def signer(key: bytes) -> MessageSigner:
    return MessageSigner([token()], HERE.chain, key)


def message(number: int, **changes: Any) -> bytes:
    return replace(
        MESSAGE, **{"number": number, "token_transfer": TOKENS.encode(), **changes}
    ).encode()


def frame_of(key: bytes, name: bytes, selector: int = HERE.selector, tag: bytes = b"KEEP") -> bytes:
    return selector.to_bytes(8, "big") + name + sign(key, signed_digest(tag, name))


def signed_of(member, *logs):
    return tuple(member.sign(found.record) for found in member.read(logs))


def test_a_message_is_ready_at_the_threshold_with_signatures_sorted_by_address() -> None:
    member = signer(ORDERED[3])
    raw = message(5)
    (signed,) = signed_of(member, sent_log(raw))
    name = signed.transfer.id
    assert (name, len(signed.frame)) == (keccak(raw), CCIP_FRAME)
    assert member.receive(frame_of(ORDERED[1], name)) is None
    assert member.turn(name) is None
    assert member.receive(frame_of(ORDERED[0], name)) is None
    send = member.delivery(name)
    assert member.turn(name) == (3 - 5) % 4
    assert (send.chain, send.to) == (THERE.chain, THERE.off_ramp)
    kinds = ("bytes", "address[]", "bytes[]", "uint32")
    shown, verifiers, (proof,), gas = decode_output(kinds, send.data[4:])
    assert (shown, verifiers, gas) == (raw, ("0x" + THERE.resolver.hex(),), 0)
    assert proof[:6] == b"KEEP" + (192).to_bytes(2, "big")
    digest = signed_digest(b"KEEP", name)
    for place, key in enumerate((ORDERED[0], ORDERED[1], ORDERED[3])):
        part = proof[6 + 64 * place : 70 + 64 * place]
        signature = sign(key, digest)
        flipped = (CURVE_ORDER - int.from_bytes(signature[32:64], "big")).to_bytes(32, "big")
        assert part == (signature[:64] if signature[64] == 27 else signature[:32] + flipped)
    assert {turn for key in KEYS for turn in [_turn(key, raw)]} == {0, 1, 2, 3}


def _turn(key: bytes, raw: bytes) -> int:
    member = signer(key)
    signed_of(member, sent_log(raw))
    for other in KEYS:
        member.receive(frame_of(other, keccak(raw)))
    return member.turn(keccak(raw))


def test_frames_that_arrive_before_finality_count_later() -> None:
    raw = message(1)
    name, member = keccak(raw), signer(KEYS[0])
    for key in KEYS[1:3]:
        assert member.receive(frame_of(key, name)) is None
        assert member.receive(frame_of(key, name)) is Reason.DUPLICATE
    assert member.turn(name) is None
    signed_of(member, sent_log(raw))
    assert member.turn(name) is not None
    assert member.receive(frame_of(KEYS[1], name)) is Reason.DUPLICATE


def test_invalid_frames_are_rejected() -> None:
    raw = message(1)
    name, member = keccak(raw), signer(KEYS[0])
    signed_of(member, sent_log(raw))
    good = frame_of(KEYS[1], name)
    high = CURVE_ORDER - int.from_bytes(good[72:104], "big")
    for frame, reason in (
        (b"", Reason.MALFORMED),
        (good + b"\0", Reason.MALFORMED),
        (frame_of(KEYS[1], name, selector=9), Reason.WRONG_CONFIG),
        (frame_of(keccak(b"outsider"), name), Reason.BAD_SIGNATURE),
        (frame_of(KEYS[1], name, tag=b"PEEK"), Reason.BAD_SIGNATURE),
        (good[:8] + keccak(b"other") + good[40:], Reason.BAD_SIGNATURE),
        (good[:104] + b"\x1d", Reason.BAD_SIGNATURE),
        (good[:72] + high.to_bytes(32, "big") + bytes([55 - good[104]]), Reason.BAD_SIGNATURE),
        (good[:40] + b"\xff" * 64 + b"\x1b", Reason.BAD_SIGNATURE),
    ):
        assert member.receive(frame) is reason
    assert member.turn(name) is None
    assert member.receive(good) is None
    member.forget(name)
    assert member.receive(frame_of(KEYS[2], name)) is Reason.STALE


def test_only_final_plain_transfers_of_served_tokens_are_signed() -> None:
    member = signer(KEYS[0])
    for raw in (
        message(1, data=b"x"),
        message(1, receive_gas=1),
        message(1, finality=b"\0\0\0\1"),
        message(1, token_transfer=replace(TOKENS, source_pool=bytes(32)).encode()),
        message(1, token_transfer=b""),
        message(1, destination=9),
    ):
        assert signed_of(member, sent_log(raw)) == ()
    assert signed_of(member, sent_log(message(1), address=HERE.router)) == ()
    with pytest.raises(ValueError, match="not a signer"):
        signer(keccak(b"outsider"))


@pytest.mark.slow
def test_early_frames_and_arrived_ids_are_bounded_and_no_message_is_dropped() -> None:
    member = signer(KEYS[0])
    for number in range(MAX_EARLY_FRAMES + 5):
        assert member.receive(frame_of(KEYS[1], keccak(message(number)))) is None
    oldest_kept, dropped = (frame_of(KEYS[1], keccak(message(number))) for number in (5, 4))
    assert (member.receive(oldest_kept), member.receive(dropped)) == (Reason.DUPLICATE, None)
    for number in range(300):
        signed_of(member, sent_log(message(number)))
    own = [frame_of(KEYS[0], keccak(message(number))) for number in range(300)]
    assert {member.receive(frame) for frame in own} == {Reason.DUPLICATE}
    names = [number.to_bytes(32, "big") for number in range(MAX_ARRIVED + 9)]
    for name in names:
        member.forget(name)
    assert [member.receive(frame_of(KEYS[1], name)) for name in names[8:10]] == [None, Reason.STALE]


def test_a_frame_that_has_been_counted_leaves_room_for_another_early_frame() -> None:
    member = signer(KEYS[0])
    frames = [frame_of(KEYS[1], keccak(message(at))) for at in range(MAX_EARLY_FRAMES + 1)]
    for frame in frames[:-1]:
        member.receive(frame)
    signed_of(member, sent_log(message(1)))
    assert (member.receive(frames[-1]), member.receive(frames[0])) == (None, Reason.DUPLICATE)


class Env:
    """A stub for either chain. It serves the origin's final logs and the off-ramp's state."""

    def __init__(self, logs: list[Log]) -> None:
        self.logs, self.arrived, self.number, self.down = logs, False, 3, False
        self.now = 0
        self.asked: list[int] = []

    async def head(self, level: Level = Level.UNSAFE) -> Header:
        if self.down:
            raise RemoteFault("endpoint", Reason.ENDPOINT_DOWN)
        ref = BlockRef(HERE.chain, BlockNumber(self.number), bytes(32))
        return Header(ref, b"", Timestamp(self.now), b"", b"", Wei(0), 0, 0)

    async def block(self, block_hash: bytes) -> Header | None:
        return await self.head() if block_hash == sent_log(b"").block.hash else None

    async def history(
        self, addresses: Sequence[bytes], first: int, last: BlockRef, topics: Sequence[bytes]
    ) -> list[Log]:
        self.asked.append(first)
        assert (addresses, topics) == ((HERE.on_ramp,), (MESSAGE_SENT,))
        return [replace(log, block=replace(log.block, number=last.number)) for log in self.logs]

    async def call(self, to: bytes, data: bytes, at: BlockRef) -> bytes:
        return told("uint8", 2 if self.arrived else 3)

    async def calls(self, calls, at):
        return [Simulation(ok=True, output=await self.call(it.to, it.data, at)) for it in calls]


async def test_a_relayer_reports_pending_messages_and_delivers_them_in_its_turn() -> None:
    raw = message(0)
    name, home, away = keccak(raw), Env([sent_log(raw)]), Env([])
    broadcasts: list[bytes] = []
    deliveries: list[BridgeCall] = []
    observed: list[tuple[str, Crossing, int]] = []

    async def bring(call: BridgeCall) -> bool:
        deliveries.append(call)
        raise RemoteFault("endpoint", Reason.ENDPOINT_DOWN)

    chains: Any = {HERE.chain: home, THERE.chain: away}
    other = token(replace(COMMITTEE, signers=tuple(sorted(map(address_of, KEYS[1:]))), threshold=2))
    tokens = [token(first_block=2), token(first_block=1), other]
    relayer = BridgeRelayer(
        origins_of(tokens, KEYS[0]), Store(":memory:"), chains, broadcasts.append, bring,
        lambda *call: observed.append(call),
        turn_s=0.0,
    )  # fmt: skip
    followed, _ = relayer.origins  # this key is not in the third committee
    away.down = True
    await followed.follow()
    assert (broadcasts, home.asked) == ([], [1]), "no frame while the destination is down"
    away.down, home.number, home.now = False, 4, 100
    await followed.follow()
    assert (home.asked, {frame[8:40] for frame in broadcasts}) == ([1, 4], {name})
    assert relayer.receive_frame(frame_of(KEYS[1], name)) is None
    assert relayer.receive_frame(frame_of(KEYS[1], name)) is Reason.DUPLICATE
    assert relayer.receive_frame(frame_of(KEYS[1], name, selector=9)) is None, "another operator's"
    assert relayer.receive_frame(b"") is Reason.MALFORMED
    await followed.deliver()
    assert deliveries == []
    assert relayer.receive_frame(frame_of(KEYS[2], name)) is None
    await followed.deliver()
    await followed.deliver()
    assert [arguments.to for arguments in deliveries] == [THERE.off_ramp] * 2, (
        "a failed delivery is retried"
    )
    assert observed == []
    away.arrived, away.now = True, 170
    await followed.deliver()
    await followed.deliver()
    assert len(deliveries) == 2
    assert followed.backlog.waiting == {}
    assert observed == [("ccip", Crossing(HERE.chain, THERE.chain, LANE.asset), 70_000)], "once"
    await trio.lowlevel.checkpoint()
