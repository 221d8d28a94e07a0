"""Golden bytes of the agreed state. Every header contains its hash, and nodes store it on disk."""

import lzma
import sqlite3
from collections.abc import Callable
from pathlib import Path

import pytest

from keeper.common.units import ChainId
from keeper.contracts.records import ledger
from keeper.contracts.records.ledger import LossLedger, PendingTransfer
from keeper.margin.breaker import BreakerLevel, RestrictedAction, Trip, TripRule
from keeper.snapshot.clearing import breakers
from keeper.snapshot.clearing.breakers import BreakerMemory
from keeper.snapshot.committee import governance, rotation
from keeper.snapshot.committee.governance import GovernanceState
from keeper.snapshot.committee.rotation import Rotation
from keeper.snapshot.competition import state
from keeper.snapshot.competition.missed_turns import MissedTurns
from keeper.snapshot.competition.payout_state import PayoutState
from keeper.snapshot.competition.state import AwardState, Charge, OpenAward, Round, SealedCharge
from keeper.snapshot.competition.tasks.task import LiquidationTask, Target
from keeper.snapshot.decisions import AgreedPrice, CutBlock, Decision
from keeper.snapshot.flow_state import FlowRow, FlowState
from keeper.snapshot.header import (
    DECISIONS_CODEC,
    HEADER_CODEC,
    PAYLOAD_CODEC,
    SnapshotHeader,
    Totals,
)
from keeper.snapshot.registry import RegisteredAccount
from keeper.snapshot.state import SnapshotState, decode_state
from p2p.types import Member
from tests.support.shared_data import FORMAT_1

Golden = Callable[[str, bytes], None]

CHAIN, BIG = ChainId(31501), 10**20


def word(number: int) -> bytes:
    return bytes([number]) * 32


def address(number: int) -> bytes:
    return bytes([number]) * 20


TASKS = [
    LiquidationTask(word(at), Target(CHAIN, word(2), address(3), word(4)), at, BIG, 2, 3, -BIG, 5)
    for at in (1, 2)
]
CHARGE = Charge(word(1), address(1), BIG, address(2))
COMPETITION = AwardState(
    collecting=3,
    late=(1, 2),
    revealing=(Round(1, ((address(1), word(2)),), ((address(1), b"body"),), 2), Round(2, ())),
    tasks=(TASKS[1],),
    awards=(
        OpenAward(TASKS[0], word(4), (address(1), address(2)), 7, BIG, 1, 2, 3, 4, 5, False, 6),
    ),
    recent=(address(1),),
    missed=(MissedTurns(address(1), 2), MissedTurns(address(2), 1, 1_700_000_000, BIG)),
    unused_windows=((CHAIN, word(3), 9, BIG),),
    charges=(CHARGE,),
    in_flight=(SealedCharge(CHARGE, word(8), 99),),
    nonce=6,
    epoch=2,
)
TRIP = Trip(TripRule.PAUSE, word(1), ((RestrictedAction.OPEN, BreakerLevel.STOP),), 5, 6, "why: µ")
BREAKERS = BreakerMemory(
    (TRIP,),
    {word(2): ((1, 2), (3, 4)), word(1): ()},
    {CHAIN: ((1, word(1)),)},
    {(CHAIN, address(5)): (1, BIG, -3)},
)
TRANSFER = PendingTransfer(word(1), CHAIN, address(2), 99, (((CHAIN, address(2), word(3)), -BIG),))
LEDGER = LossLedger({(CHAIN, address(2), word(1)): -BIG}, (TRANSFER,), (TRANSFER,), 3, 4)
ROTATION = Rotation(1, 2, (Member(address(1), b"peer"),), 3, 4, ((address(2), 9),), True)
DECIDED = (
    Decision(
        *("Transfer", CHAIN, address(1), b"key", word(2)),
        fields=(5, word(3), -BIG, (word(1), word(2)), ()),
        expiry=9,
        holds=((word(1), BIG),),
    ),
    Decision("Stop", CHAIN, address(1), b"key", word(2), (word(3),)),
)
BOOK = SnapshotState(
    {word(at): AgreedPrice(word(at), at, at == 2) for at in (2, 1)},
    {word(3): RegisteredAccount(0, 1, word(4)), word(1): RegisteredAccount(1, 9, word(5))},
    {"b": b"1", "a": b""},
    DECIDED,
)
HEAD = SnapshotHeader(
    *(1, 2, 3, 4, word(1), word(2)),
    cut=(CutBlock(CHAIN, 1, word(1), word(2), 3),),
    price_root=word(3),
    state_root=word(4),
    watch_root=word(5),
    book_hash=word(6),
    totals=Totals(-BIG, 5, BIG, 7),
)


@pytest.mark.parametrize(
    ("name", "encode", "decode", "value"),
    [
        ("award", AwardState.encode, state.decode, COMPETITION),
        ("breakers", BreakerMemory.encode, breakers.decode, BREAKERS),
        ("transfer", LossLedger.encode, ledger.decode, LEDGER),
        ("committee", Rotation.encode, rotation.decode, ROTATION),
        ("parameters", GovernanceState.encode, governance.decode, GovernanceState(b"set", word(1))),
        (
            *("flow", FlowState.encode, FlowState.decode),
            FlowState((FlowRow(word(1), 1), FlowRow(word(2), 2, 5)), ((CHAIN, word(1), 3, 4),)),
        ),
        ("payout", PayoutState.encode, None, PayoutState(1, (2, 3), 4, 5, ((address(1), BIG),))),
        ("book", SnapshotState.encode, decode_state, BOOK),
        ("payload", PAYLOAD_CODEC.encode, PAYLOAD_CODEC.decode, (HEAD, DECIDED, (b"one", b"two"))),
    ],
)
def test_a_state_matches_its_golden_bytes(golden: Golden, name: str, encode, decode, value) -> None:
    raw = encode(value)
    golden(f"state_{name}", raw)
    if decode is not None:
        assert decode(raw) == value


@pytest.mark.parametrize("home", ["home1", "home4"])
def test_state_stored_by_the_first_release_round_trips(home: str, tmp_path: Path) -> None:
    packed = FORMAT_1 / f"{home}/keeper.db.xz"
    database = tmp_path / "keeper.db"
    database.write_bytes(lzma.decompress(packed.read_bytes()))
    rows = sqlite3.connect(database)
    for header, decisions in rows.execute("SELECT header, decisions FROM snapshots"):
        assert HEADER_CODEC.encode(HEADER_CODEC.decode(header)) == header
        assert DECISIONS_CODEC.encode(DECISIONS_CODEC.decode(decisions)) == decisions
    (raw,) = rows.execute("SELECT book FROM newest_book").fetchone()
    book = decode_state(raw)
    assert book.encode() == raw
    opened = {
        "award": state.decode,
        "breakers": breakers.decode,
        "transfer": ledger.decode,
        "committee": rotation.decode,
        "parameters": governance.decode,
        "flow": FlowState.decode,
    }
    for name, decode in opened.items():
        decoded = decode(book.rules[name])
        assert decoded is None or decoded.encode() == book.rules[name]
    rows.close()
