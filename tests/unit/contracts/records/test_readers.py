"""The typed record readers, and the settlement ledger."""

import pytest
from eth_abi.abi import encode
from eth_abi.exceptions import DecodingError
from hypothesis import given
from hypothesis import strategies as st

from keeper.chain.index.table import EMPTY_TABLE, IndexedLog, Table
from keeper.common.hashing import type_hash
from keeper.common.legs import LegKind
from keeper.common.plan import Step, StepKind
from keeper.common.units import ChainId
from keeper.contracts import decode_result, encode_call
from keeper.contracts.calls import step_call
from keeper.contracts.records import awards, bonds, perps, vault
from keeper.contracts.records.ledger import LossLedger, PendingTransfer, decode
from keeper.contracts.records.positions import accounts, unsettled
from tests.support.models.clearing import ETH, NETWORK, USDC, A, B, address, trader

ALICE, BOB = trader(1), trader(2)
SPEC_A, SPEC_B = NETWORK.chain(A), NETWORK.chain(B)
TOKEN = next(token.address for token in SPEC_A.tokens if token.asset == USDC)
LEAF = b"\x11" * 32


def log(chain: int, name: str, event: str, topics: list[bytes], data: bytes = b"") -> IndexedLog:
    padded = [topic.rjust(32, b"\0") for topic in topics]
    return IndexedLog(address(chain, name), (type_hash(event), *padded), data)


def words(*numbers: int) -> bytes:
    return encode(["int256"] * len(numbers), numbers)


def test_the_last_balance_wins_and_zero_is_no_leg() -> None:
    event = "Balance(bytes32,address,uint256)"
    table = EMPTY_TABLE.apply(
        [
            log(A, "Vault", event, [ALICE, TOKEN], words(5)),
            log(A, "Vault", event, [ALICE, TOKEN], words(7)),
            log(A, "Vault", event, [BOB, TOKEN], words(0)),
        ]
    )
    assert [leg.size for leg in vault.legs(SPEC_A, table)[ALICE]] == [7]
    assert BOB not in vault.legs(SPEC_A, table)
    assert vault.totals(SPEC_A, table) == {TOKEN: 7}


def test_unlisted_tokens_are_ignored() -> None:
    other = log(A, "Vault", "Balance(bytes32,address,uint256)", [ALICE, b"\x09" * 20], words(5))
    assert vault.legs(SPEC_A, EMPTY_TABLE.apply([other])) == {}


def test_negative_numbers_are_twos_complement() -> None:
    event = "Position(bytes32,bytes32,int256,int256,int256)"
    table = EMPTY_TABLE.apply([log(B, "Perps", event, [ALICE, ETH], words(-3, 4, -5))])
    (leg,) = perps.legs(SPEC_B, table)[ALICE]
    assert (leg.size, leg.quote, leg.funding, leg.kind) == (-3, 4, -5, LegKind.PERP)


@pytest.mark.parametrize("cut", [0, 31, 95])
def test_short_data_reads_as_absent(cut: int) -> None:
    event = "Position(bytes32,bytes32,int256,int256,int256)"
    short = EMPTY_TABLE.apply([log(B, "Perps", event, [ALICE, ETH], words(1, 2, 3)[:cut])])
    assert perps.legs(SPEC_B, short) == {}
    bond = log(A, "Bonds", "Bond(address,uint256,uint256,uint8)", [b"\1" * 20], words(1)[:cut])
    assert bonds.bonds(SPEC_A, EMPTY_TABLE.apply([bond])) == {}


def test_peer_ids_are_read_and_unknown_statuses_are_ignored() -> None:
    keeper = b"\1" * 20
    table = EMPTY_TABLE.apply(
        [
            log(A, "Bonds", "Peer(address,bytes)", [keeper], encode(["bytes"], [b"peer id"])),
            log(A, "Bonds", "Peer(address,bytes)", [b"\2" * 20], words(32, 10**9)),
            log(A, "Bonds", "Bond(address,uint256,uint256,uint8)", [keeper], words(9, 4, 1)),
            log(A, "Bonds", "Bond(address,uint256,uint256,uint8)", [b"\2" * 20], words(9, 4, 77)),
        ]
    )
    assert bonds.peers(SPEC_A, table) == {keeper: b"peer id"}
    assert {k: b.free for k, b in bonds.bonds(SPEC_A, table).items()} == {keeper: 9}


def test_task_outcomes_are_decoded() -> None:
    task, keeper = b"\x21" * 32, b"\1" * 20
    executed = "Executed(bytes32,bytes32,address,uint256,bytes32,uint256,uint256,uint256)"
    table = EMPTY_TABLE.apply(
        [
            log(B, "Awards", executed, [task, ALICE, keeper], words(1, 0, 30, 40, 7)),
            log(B, "Awards", "NoShow(bytes32,address,uint256)", [task, keeper], words(50)),
            log(B, "Awards", "Voided(bytes32)", [LEAF]),
        ]
    )
    (done,) = awards.executions(SPEC_B, table)
    assert (done.rank, done.size, done.bonus, done.keeper) == (1, 30, 40, keeper)
    assert done.spent == 7
    assert [absence.amount for absence in awards.no_shows(SPEC_B, table)] == [50]


# --- the ledger

VENUE = address(B, "Perps")
KEY = (B, VENUE, ALICE)
HOUSE = (B, VENUE, BOB)
TRANSFER = PendingTransfer(LEAF, A, address(A, "Vault"), 100, ((KEY, -30), (HOUSE, 30)))


def realised(total: int) -> IndexedLog:
    return log(B, "Perps", "Realised(bytes32,int256)", [ALICE], words(total))


def used() -> IndexedLog:
    return log(A, "Vault", "LeafUsed(bytes32)", [LEAF])


def queued() -> IndexedLog:
    event = "Queued(bytes32,bytes32,address,uint256,uint64)"
    data = encode(["address", "uint256", "uint64"], [TOKEN, 30, 500])
    return log(A, "Vault", event, [LEAF, ALICE], data)


def tables(*logs: IndexedLog) -> dict[ChainId, Table]:
    return {A: EMPTY_TABLE.apply(logs), B: EMPTY_TABLE.apply([realised(-30)])}


def test_a_pending_transfer_settles_once_and_only_when_it_is_executed() -> None:
    ledger = LossLedger(pending=(TRANSFER,))
    waiting = ledger.advance(tables(), {A: 100})
    assert waiting == ledger
    after = ledger.advance(tables(used()), {A: 101})
    assert dict(after.settled) == {KEY: -30, HOUSE: 30}
    assert after.pending == ()
    assert after.advance(tables(used()), {A: 200}) == after


def test_an_expired_unused_transfer_is_dropped() -> None:
    assert LossLedger(pending=(TRANSFER,)).advance(tables(), {A: 101}) == LossLedger()


def test_a_queued_transfer_counts_and_is_reversed_when_stopped() -> None:
    ledger = LossLedger(pending=(TRANSFER,))
    waiting = ledger.advance(tables(used(), queued()), {A: 50})
    assert (dict(waiting.settled)[KEY], len(waiting.queued)) == (-30, 1)
    assert vault.totals(SPEC_A, EMPTY_TABLE.apply([queued()])) == {TOKEN: 30}
    stop = log(A, "Vault", "Stopped(bytes32)", [LEAF])
    stopped = waiting.advance(tables(used(), queued(), stop), {A: 60})
    assert stopped == LossLedger()
    at_once = ledger.advance(tables(used(), queued(), stop), {A: 60})
    assert at_once == LossLedger()
    finish = log(A, "Vault", "Finished(bytes32)", [LEAF])
    done = waiting.advance(tables(used(), queued(), finish), {A: 60})
    assert (dict(done.settled)[KEY], done.queued) == (-30, ())


def test_an_unsettled_result_is_a_leg_until_it_is_cleared() -> None:
    market = log(B, "Perps", "Funding(bytes32,int256)", [ETH], words(0))
    before = {B: EMPTY_TABLE.apply([realised(-30), market])}
    (leg,) = accounts(NETWORK, before)[ALICE]
    assert (leg.kind, leg.size, leg.quote, leg.market) == (LegKind.PERP, 0, -30, ETH)
    state = {"transfer": LossLedger(pending=(TRANSFER,)).encode()}
    after = before | {A: EMPTY_TABLE.apply([used()])}
    assert ALICE not in accounts(NETWORK, after, state)
    cleared = LossLedger(settled={KEY: -30})
    assert unsettled(SPEC_B, before[B], cleared) == {}


@pytest.mark.slow
@given(
    st.dictionaries(st.binary(min_size=32, max_size=32), st.integers(-(2**100), 2**100)),
    st.integers(0, 2**63),
)
def test_the_ledger_is_read_back_exactly(amounts: dict[bytes, int], nonce: int) -> None:
    settled = {(B, VENUE, account): amount for account, amount in amounts.items()}
    ledger = LossLedger(settled, (TRANSFER,), (TRANSFER,), nonce, 7)
    assert decode(ledger.encode()) == ledger
    assert decode(b"") == LossLedger()


def test_plan_steps_become_calls() -> None:
    args = (("index", 0), ("limit", 0), ("market", ETH), ("size", 5))
    reduce = Step("a", B, StepKind.REDUCE, VENUE, args)
    call = step_call(reduce)
    expected = type_hash("order(uint256,bytes32,int256,bool,uint256)")[:4]
    assert (call.chain, call.to, call.data[:4]) == (B, VENUE, expected)
    assert call.data[4:] == encode_call("Perps", "order", 0, ETH, 5, True, 0)[4:]
    first = step_call(reduce, immediate=True)  # at a venue of the first release
    assert first.data[:4] == type_hash("reduce(uint256,bytes32,uint256,uint256)")[:4]
    with pytest.raises(KeyError):
        step_call(Step("b", B, StepKind.BRIDGE, VENUE, ()))


def test_a_market_of_the_first_release_is_read_too() -> None:
    numbers = (3_600, 8, 50_000, 30_000, 500, 25_000, 10_000, 10**14)
    types = ["bytes32", "address", *["uint256"] * 8]
    (row,) = decode_result("Perps", "market", encode(types, [ETH, VENUE, *numbers]))
    assert row[2:] == (*numbers, 0, 0)  # version 1 returns no threshold or gap
    with pytest.raises(DecodingError):
        decode_result("Perps", "market", b"")  # no contract is there
