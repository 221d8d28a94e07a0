"""The relayer that serves every kind of bridge, tested with stub origins and chains."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import Any

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from keeper.bridges import backlog, relayer
from keeper.bridges.ccip.committee import CCIP_FRAME
from keeper.bridges.hyperlane.multisig import HYPERLANE_FRAME
from keeper.bridges.origin import FinalMessage, OriginWatch, SignedMessage
from keeper.bridges.port import BridgeCall, BridgeRead, Crossing, Stage, Transfer
from keeper.bridges.relayer import DELIVERY_TIMEOUT_S, REBROADCAST_S, BridgeRelayer
from keeper.chain.port import BlockRef, Call, Header, Level, Log, Simulation
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, ChainId, Timestamp, Wei, symbol
from tests.support.blocks import in_background

HOME, AWAY, FAR = ChainId(1), ChainId(2), ChainId(3)
BOX, CHECK = b"\x0a" * 20, Call(b"\x0b" * 20, b"root")
KEEPERS = 4


@dataclass
class Port:
    """A chain with one log per block and one reply to all calls. Block lookups by hash fail."""

    id: ChainId
    number: int = 3
    answer: bytes = b""
    down: bool = False
    asked: list[object] = field(default_factory=list)
    arrived: set[bytes] = field(default_factory=set)

    async def head(self, level: Level = Level.UNSAFE) -> Header:
        self.asked.append(level)
        if self.down:
            raise RemoteFault("endpoint", Reason.ENDPOINT_DOWN)
        ref = BlockRef(self.id, BlockNumber(self.number), keccak(bytes([self.number])))
        return Header(ref, b"", Timestamp(100 * self.number), b"", b"", Wei(0), 0, 0)

    async def block(self, block_hash: bytes) -> Header | None:
        raise RemoteFault("endpoint", Reason.ENDPOINT_DOWN)

    async def history(
        self, addresses: Sequence[bytes], first: int, last: BlockRef, topics: Sequence[bytes]
    ) -> list[Log]:
        self.asked.append((tuple(addresses), first, last.number, tuple(topics)))
        return [
            Log(BlockRef(self.id, BlockNumber(at), b""), 0, b"", BOX, (b"topic",), bytes([at]))
            for at in range(first, last.number + 1)
        ]

    async def call(self, to: bytes, data: bytes, at: BlockRef) -> bytes:
        self.asked.append((to, data, at.number))
        return self.answer

    async def calls(self, calls: Sequence[Call], at: BlockRef) -> list[Simulation]:
        answers = [await self.call(call.to, call.data, at) for call in calls]
        answers = [
            b"arrived" if c.data in self.arrived else a for c, a in zip(calls, answers, strict=True)
        ]
        return [Simulation(ok=True, output=answer) for answer in answers]


class Far:
    """A bridge whose transfers have arrived once the destination replies `arrived`."""

    name = "far"

    def arrival_reads(self, transfer: Transfer) -> tuple[BridgeRead, ...]:
        return (BridgeRead(transfer.crossing.destination, Call(BOX, transfer.id)),)

    def stage(self, transfer: Transfer, answers: Sequence[bytes]) -> Stage:
        return Stage.ARRIVED if answers == [b"arrived"] else Stage.SENT


class Messages:
    """An origin that signs each log. Logs of even blocks go to `AWAY`, and the others to `FAR`."""

    def __init__(
        self, start: int = 1, frame: int = HYPERLANE_FRAME, checks: tuple[Call, ...] = ()
    ) -> None:
        self.watch = OriginWatch(
            b"name", HOME, BlockNumber(start), (BOX,), (b"topic",), KEEPERS, frame, b"home", checks
        )
        self.held: dict[bytes, Transfer] = {}
        self.said: Reason | None = None
        self.lies, self.progress, self.signed = False, b"", 0
        self.amounts: dict[bytes, int] = {}

    def resume(self, progress):
        self.progress = progress

    def read(self, logs):
        self.progress += b"".join(log.data for log in logs)
        return tuple(
            FinalMessage(log.data, FAR if log.data[0] % 2 else AWAY, log.data, log.block)
            for log in logs
        )

    def verify(self, answers, unfinal):
        if self.lies:
            raise ValueError("no such root")

    def sign(self, record):
        self.signed += 1
        crossing = Crossing(HOME, FAR if record[0] % 2 else AWAY, symbol("USDC"))
        self.held[record] = Transfer(record, crossing, BOX, self.amounts.get(record, 1))
        return SignedMessage(Far(), self.held[record], b"say" + record)

    def receive(self, frame: bytes) -> Reason | None:
        return self.said

    def turn(self, name):
        return 0 if name in self.held else None

    def delivery(self, name):
        return BridgeCall(self.held[name].crossing.destination, BOX, name)

    def forget(self, name: bytes) -> None:
        self.held.pop(name, None)


class Env:
    """A relayer over three chains. It records its broadcasts and the time of each delivery."""

    def __init__(self, *origins: Messages, refused: bool = False, store=None) -> None:
        self.said: list[bytes] = []
        self.brought: list[tuple[float, BridgeCall]] = []
        self.ports = {chain: Port(chain) for chain in (HOME, AWAY, FAR)}
        self._refused = refused
        self.still: ChainId | None = None
        chains: Any = self.ports
        self.relayer = BridgeRelayer(
            origins, store or Store(":memory:"), chains, self.said.append, self._bring
        )

    async def _bring(self, send: BridgeCall) -> bool:
        self.brought.append((trio.current_time(), send))
        if send.chain == self.still:
            await trio.sleep_forever()
        if self._refused:
            raise RemoteFault("endpoint", Reason.TX_REFUSED)
        self.ports[send.chain].answer = b"arrived"
        return True

    async def run(self, seconds: float) -> None:
        with trio.move_on_after(seconds):
            await self.relayer.run()


async def test_checks_use_the_last_block_read_and_lasting_mismatches_reread_all_logs(
    autojump_clock, monkeypatch
):
    monkeypatch.setattr(relayer, "MISMATCH_S", 2)
    origin = Messages(checks=(CHECK,))
    env, home = Env(origin), Messages().watch

    def asked() -> list[object]:
        """Return the reads since the previous call, except reads of the head."""
        reads = [request for request in env.ports[HOME].asked if not isinstance(request, Level)]
        env.ports[HOME].asked.clear()
        return reads

    def all_of(first: int, last: int) -> list[object]:
        return [(CHECK.to, CHECK.data, last), (home.addresses, first, last, home.topics)]

    await env.run(1.5)
    assert asked() == all_of(1, 3)
    broadcast_count = len(env.said)
    env.ports[HOME].number, origin.lies = 5, True
    await env.run(2.5)
    assert asked() == all_of(4, 5) * 2 + all_of(1, 5)
    assert (len(env.said), len(origin.held)) == (broadcast_count, 3), "verified ones are kept"
    origin.lies = False
    await env.run(1.5)
    assert asked() == all_of(4, 5), "the progress stays until a read from the start is verified"
    assert (len(env.said), origin.held) == (broadcast_count, {}), "all of it has arrived"


async def test_a_down_destination_is_tried_once_and_the_others_are_served() -> None:
    origin = Messages(start=0)
    env = Env(origin)
    (followed,) = env.relayer.origins
    env.ports[HOME].number, env.ports[FAR].down = 9, True
    with pytest.raises(RemoteFault):  # only the lookup of the send time fails
        await followed.follow()
    assert env.said == [b"say" + bytes([at]) for at in (0, 2, 4, 6, 8)]
    assert len(env.ports[FAR].asked) == 1, "not for every message"
    await followed.deliver()
    assert {send.chain for _, send in env.brought} == {AWAY}
    assert len(env.ports[FAR].asked) == 2
    await followed.undelivered()
    assert set(origin.held) == {bytes([at]) for at in (1, 3, 5, 7, 9)}


@pytest.mark.slow
async def test_a_restart_reads_and_signs_only_what_has_not_arrived(autojump_clock):
    store, origin = Store(":memory:"), Messages(checks=(CHECK,))
    env = Env(Messages(checks=(CHECK,)), refused=True, store=store)
    env.ports[HOME].number = 100
    env.ports[AWAY].answer = b"arrived"
    env.ports[FAR].arrived = {bytes([at]) for at in range(99)}
    await env.run(backlog.CONFIRM_S + 30)
    env = Env(origin, store=store)
    env.ports[HOME].down = True
    await env.run(1.5)
    assert [send for _, send in env.brought] == [BridgeCall(FAR, BOX, bytes([99]))]
    assert (origin.signed, origin.progress) == (1, bytes(range(1, 101)))
    env.ports[HOME].down, env.ports[HOME].number = False, 101
    await env.run(1.5)
    assert origin.progress == bytes(range(1, 102))


async def test_a_delivery_that_a_reorg_removes_is_repeated(autojump_clock, monkeypatch):
    monkeypatch.setattr(backlog, "CONFIRM_S", 100)
    store = Store(":memory:")
    env = Env(Messages(start=2, checks=(CHECK,)), store=store)
    env.ports[HOME].number = 2
    await env.run(60)
    env.ports[AWAY].answer = b""
    await env.run(300)
    assert [send.data for _, send in env.brought] == [b"\2"] * 2
    assert not store.read("SELECT id FROM relayer_message")


@pytest.mark.parametrize("restarts", [False, True])
async def test_logs_that_one_unchecked_answer_lacks_are_found_later(
    autojump_clock, monkeypatch, restarts
):
    async def nothing(*_):
        return []

    monkeypatch.setattr(relayer, "PROGRESS_S", 20)
    env = Env(Messages(start=2), store=(store := Store(":memory:")))
    with monkeypatch.context() as patch:
        patch.setattr(env.ports[HOME], "history", nothing)
        await env.run(10)
    assert not env.brought
    env = Env(Messages(start=2), store=store) if restarts else env
    for _ in range(4):
        await env.run(10)
        env.ports[HOME].number += 1
    assert any(request[:2] == (BOX, b"\2") for request in calls_of(env.ports[AWAY]))


def calls_of(port):
    return [request for request in port.asked if isinstance(request, tuple)]


async def test_changed_settings_read_the_history_again(autojump_clock):
    store, origin = Store(":memory:"), Messages()
    await Env(Messages(), refused=True, store=store).run(5)
    origin.watch = replace(origin.watch, name=b"other", start=3)
    await Env(origin, refused=True, store=store).run(5)
    assert set(origin.held) == {b"\3"}
    assert store.read("SELECT origin FROM relayer_message") == [(b"other",)]


async def test_only_the_newest_messages_to_a_down_chain_are_signed(autojump_clock, monkeypatch):
    monkeypatch.setattr(backlog, "MAX_SERVED", 4)
    env = Env(origin := Messages())
    env.ports[FAR].down, env.ports[AWAY].answer = True, b"arrived"
    for number in (100, 200):
        env.ports[HOME].number = number
        await env.run(15)
        assert set(origin.held) == {bytes([at]) for at in range(number - 7, number, 2)}
        assert set(env.said[-4:]) == {b"say" + name for name in origin.held}
    env.ports[FAR].down = False
    env.ports[FAR].arrived = {bytes([at]) for at in range(2, 200)}
    await env.run(15)
    assert [send.data for _, send in env.brought] == [b"\1"]


async def test_a_delivery_to_a_halted_chain_times_out_and_blocks_no_other_chain(
    autojump_clock: MockClock,
) -> None:
    origin = Messages(start=0)
    env = Env(origin)
    home, env.still = env.ports[HOME], AWAY
    home.number = 5

    def to(chain: ChainId) -> list[tuple[float, bytes]]:
        return [(at, send.data) for at, send in env.brought if send.chain == chain]

    (followed,) = env.relayer.origins
    with pytest.raises(RemoteFault):
        await followed.follow()
    began = trio.current_time()
    async with in_background(env.relayer.run):
        await trio.sleep(5.0)
        assert to(FAR) == [(began, bytes([at])) for at in (1, 3, 5)]
        home.number = 6  # new messages are still signed
        await trio.sleep(5.0)
        assert env.said[-1] == b"say\6"
        with capture_logs() as logs:
            await trio.sleep(DELIVERY_TIMEOUT_S)
        timeouts = [entry for entry in logs if "not delivered within" in entry.get("fault", "")]
        assert [entry["chain"] for entry in timeouts] == [AWAY]
        assert to(AWAY) == [(began, b"\0"), (began + DELIVERY_TIMEOUT_S + 1.0, b"\2")], (
            "each has its turn"
        )


@pytest.mark.slow
async def test_an_undelivered_message_is_rebroadcast_and_retried_with_backoff(
    autojump_clock: MockClock,
) -> None:
    origin = Messages(start=2)
    env = Env(origin, refused=True)
    env.ports[HOME].number = 2
    await env.run(3599.0)
    gaps = [later - at for at, later in pairwise(at for at, _ in env.brought)]
    assert gaps == [20.0 * 2**tries for tries in range(7)]
    # The first repeat is due at once, and finds the message only if its task runs after signing.
    assert len(env.said) - 3600 / REBROADCAST_S in (0, 1), "when signed, and every ten seconds"


def test_frames_are_routed_to_their_origins() -> None:
    first, same, other = Messages(), Messages(), Messages(frame=CCIP_FRAME)
    relayer = Env(first, same, other).relayer
    first.said, same.said, other.said = Reason.BAD_SIGNATURE, Reason.BAD_SIGNATURE, Reason.DUPLICATE
    assert relayer.receive_frame(b"home".ljust(HYPERLANE_FRAME)) is Reason.BAD_SIGNATURE
    assert relayer.receive_frame(b"home".ljust(CCIP_FRAME)) is Reason.DUPLICATE
    assert relayer.receive_frame(b"else".ljust(HYPERLANE_FRAME)) is None, "another operator's"
    assert relayer.receive_frame(b"home".ljust(HYPERLANE_FRAME + 1)) is Reason.MALFORMED
    same.said = None
    assert relayer.receive_frame(b"home".ljust(HYPERLANE_FRAME)) is None, "one of both takes it"
    for kind in (first, other):
        alone = Env(kind).relayer
        assert {
            alone.receive_frame(b"else".ljust(size)) for size in (HYPERLANE_FRAME, CCIP_FRAME)
        } == {None}
        assert alone.receive_frame(b"") is Reason.MALFORMED


@pytest.mark.parametrize("is_down", [True, False])
async def test_larger_transfers_that_cannot_be_delivered_block_no_other(
    autojump_clock, monkeypatch, is_down
):
    monkeypatch.setattr(backlog, "MAX_SERVED", 4)
    origin, small, brought = Messages(), bytes([20]), []
    origin.amounts = {bytes([at]): 10 for at in range(1, 20)}
    chains = {chain: Port(chain, number=20) for chain in (HOME, AWAY, FAR)}
    chains[FAR].down = is_down

    async def bring(send):
        if send.data != small:
            raise RemoteFault("endpoint", Reason.TX_REFUSED)
        brought.append(send.data)
        return True

    with trio.move_on_after(60):
        await BridgeRelayer([origin], Store(":memory:"), chains, lambda _: None, bring).run()
    assert small in brought


@pytest.mark.slow
@pytest.mark.parametrize("kept", [200, 40])
async def test_dust_and_a_delivered_history_displace_no_larger_transfer(
    autojump_clock, monkeypatch, kept
):
    monkeypatch.setattr(backlog, "MAX_SERVED", 4)
    monkeypatch.setattr(backlog, "MAX_WAITING", kept)
    origin, brought = Messages(), []
    history, large = {bytes([at]) for at in range(1, 101)}, bytes([150])
    origin.amounts = dict.fromkeys(history, 10**12) | {large: 10**6}
    chains = {chain: Port(chain, number=200, arrived=set(history)) for chain in (HOME, AWAY, FAR)}

    async def bring(send):
        brought.append(send.data)
        chains[send.chain].arrived.add(send.data)
        return True

    service = BridgeRelayer([origin], Store(":memory:"), chains, lambda _: None, bring)
    chains[AWAY].down = True
    with trio.move_on_after(24):
        await service.run()
    chains[AWAY].down, far = False, len(brought)
    with trio.move_on_after(900):
        await service.run()
    assert large in brought[far : far + 12]
    dropped = 100 - len(set(brought))
    assert bool(dropped) == (kept < 100)
    causes = [work.cause for work in service.pending()]
    assert causes == [f"{dropped} small ones were dropped, because 40 waited"] * bool(dropped)
