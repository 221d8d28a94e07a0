"""Malicious endpoint responses count as endpoint faults and never crash the keeper."""

import subprocess
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import pytest
import trio
import trio.testing

from keeper.chain import rpc
from keeper.chain.evm import codec
from keeper.chain.evm.mpt import EMPTY_ROOT
from keeper.chain.finality import LightClientFinality, Tag
from keeper.chain.port import Call, ChainEvent, Fees, Level
from keeper.chain.rpc import Request, RpcError, endpoint_down
from keeper.chain.tracker import NeedsParent, Tracker
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.units import BlockNumber, Wei
from keeper.transactions import fees
from tests.support.blocks import raises_fault
from tests.support.chains.light_client import execution_block
from tests.unit.chain.scripted_endpoint import (
    BLOCK,
    CHAIN,
    OURS,
    OUTSIDER,
    RECEIPT,
    TOPIC,
    Scripted,
    chain_of,
    told,
)

ENDLESS = "0x" + "f" * 70_000


def numbered(number: int, parent: bytes) -> dict[str, Any]:
    return execution_block(number, parent, 1_700_000_000 + number)


# sizes -----------------------------------------------------------------------------------------


DEEP = """
import sys
import eth_account
from keeper.chain import rpc
from keeper.cli.main import LazyGroup
from keeper.common.errors import RemoteFault

assert sys.getrecursionlimit() > 10_000
LazyGroup().get_command(None, "tx")
for deep in (b"[" * 200_000, b'{"result":' * 100_000):
    try:
        rpc.decode("it", deep)
    except RemoteFault as fault:
        print(fault.reason.value)
"""


@pytest.mark.slow
def test_json_that_is_nested_too_deeply_does_not_end_the_node() -> None:
    """Runs in a subprocess: with py_ecc's recursion limit, a failure would kill the process."""
    done = subprocess.run([sys.executable, "-c", DEEP], capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["malformed"] * 2


def test_text_in_another_encoding_is_the_endpoints_fault() -> None:
    """A gateway's own page of errors is often in Latin-1."""
    with pytest.raises(RemoteFault, match="no JSON"):
        rpc.decode("it", '{"error": {"code": 1, "message": "fermé"}}'.encode("latin-1"))


@pytest.mark.parametrize("value", [ENDLESS, "0x1" + "0" * 64, "0x-1", "1", 1, None, [], "0x"])
def test_a_quantity_has_256_bits(value: Any) -> None:
    assert codec.quantity("0x" + "f" * 64) == 2**256 - 1
    with pytest.raises(ValueError, match=r".") as caught:
        codec.quantity(value)
    assert len(str(caught.value)) < 200, "nor does it flood the log"


@pytest.mark.parametrize("field", ["number", "timestamp", "gasLimit", "gasUsed"])
def test_a_header_with_a_valid_hash_but_an_out_of_range_field_is_rejected(field: str) -> None:
    block = {**BLOCK, field: hex(2**63)}
    block["hash"] = codec.to_hex(keccak(codec.header_rlp(block)))
    with pytest.raises(ValueError, match="too large"):
        codec.header(CHAIN, block)
    block[field] = hex(2**63 - 1)
    block["hash"] = codec.to_hex(keccak(codec.header_rlp(block)))
    codec.header(CHAIN, block)


def test_a_field_cannot_take_the_place_of_another() -> None:
    """The same RLP, read with another fork's names, would have another base fee."""
    london = {name: value for name, value in BLOCK.items() if name not in _LATER}
    block_hash = codec.to_hex(keccak(codec.header_rlp(london)))
    assert codec.header(CHAIN, {**london, "hash": block_hash}).base_fee == 7
    moved = {**london, "blobGasUsed": london["baseFeePerGas"], "hash": block_hash}
    del moved["baseFeePerGas"]
    with pytest.raises(ValueError, match="without an earlier"):
        codec.header(CHAIN, moved)


_LATER = ("withdrawalsRoot", "blobGasUsed", "excessBlobGas", "parentBeaconBlockRoot")


@pytest.mark.parametrize("field", ["blockNumber", "gasUsed", "effectiveGasPrice", "status"])
def test_a_receipt_with_an_out_of_range_field_is_an_endpoint_fault(field: str) -> None:
    assert codec.receipt(CHAIN, RECEIPT).fee == 21_000 * 7
    with pytest.raises(ValueError, match=r"."):
        codec.receipt(CHAIN, {**RECEIPT, field: ENDLESS})


# links -----------------------------------------------------------------------------------------


def test_a_block_number_must_follow_its_parents() -> None:
    genesis = codec.header(CHAIN, numbered(5, bytes(32)))
    tracker = Tracker()
    tracker.offer(genesis)
    for number in (5, 7, 2**40):
        skipping = codec.header(CHAIN, numbered(number, genesis.ref.hash))
        with raises_fault(Reason.MALFORMED):
            tracker.offer(skipping)
        assert tracker.head == genesis
    child = codec.header(CHAIN, numbered(6, genesis.ref.hash))
    grandchild = codec.header(CHAIN, numbered(9, child.ref.hash))
    assert tracker.offer(grandchild) == NeedsParent(child.ref.hash)
    with pytest.raises(RemoteFault):
        tracker.offer(child)
    assert tracker.offer(child)
    assert tracker.head == child, "the honest branch is taken afterwards"


# time and price --------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("used", "congested"), [([0, 0.4, 0.8], False), ([0.1, 0.95, 0.1], True), ([None], True)]
)
async def test_a_chain_is_congested_unless_all_recent_blocks_had_room(
    used, congested, autojump_clock
):
    history = told(30, 2)["eth_feeHistory"] | {"gasUsedRatio": used}
    chain = chain_of(Scripted("a", {"eth_feeHistory": history}))
    assert (await chain.fees()).congested is congested


@pytest.mark.parametrize("lie", [(10**30, 10**30), (0, 0)])
async def test_one_endpoint_cannot_set_the_fees(
    lie: tuple[int, int], autojump_clock: trio.testing.MockClock
) -> None:
    honest = [Scripted(name, told(30, 2)) for name in ("a", "b")]
    chain = chain_of(*honest, Scripted("byzantine", told(*lie)))
    assert await chain.fees() == Fees(Wei(30), Wei(2))
    two = chain_of(honest[0], Scripted("byzantine", told(*lie)))
    assert await two.fees() == min(Fees(Wei(30), Wei(2)), Fees(*map(Wei, lie)), key=_base)
    assert fees.cautious_fees(await two.fees(), Wei(29)).base >= 29, "the agreed head is no hint"


def _base(market: Fees) -> int:
    return market.base


async def test_of_two_estimates_the_higher_counts(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """Unused gas costs nothing, but too little gas fails the transaction and is still paid."""

    def estimate(gas: int) -> dict[str, Any]:
        block = numbered(5, bytes(32))
        return {"eth_call": "0x", "eth_estimateGas": hex(gas), "eth_getBlockByNumber": block}

    for gases in ((50_000, 21_000), (21_000, 50_000)):
        chain = chain_of(*[Scripted(str(gas), estimate(gas)) for gas in gases])
        ran = await chain.simulate(Call(OURS))
        assert (ran.ok, ran.gas) == (True, 50_000)


class Mining(Scripted):
    """Reverts a few times without a reason, as a node does while it switches state."""

    reverts = 0

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        answers = await super().batch(requests)
        if self.reverts == 0 or requests[0][0] != "eth_call":
            return answers
        self.reverts -= 1
        return [RpcError(self.name, 3, "execution reverted", "0x") for _ in requests]


@pytest.mark.parametrize(("reverts", "ok"), [(2, True), (3, False)])
async def test_a_revert_without_a_reason_is_requested_again(reverts: int, ok: bool) -> None:
    answers = {
        "eth_call": "0x",
        "eth_estimateGas": "0x5208",
        "eth_getBlockByNumber": numbered(5, bytes(32)),
    }
    endpoint = Mining("busy", answers)
    chain = chain_of(endpoint)
    endpoint.reverts = reverts
    assert (await chain.simulate(Call(OURS))).ok is ok


async def test_a_silent_endpoint_costs_no_time(autojump_clock: trio.testing.MockClock) -> None:
    block = numbered(5, bytes(32))
    good = {"eth_getBlockByNumber": block, "eth_sendRawTransaction": "0x", **told(1, 1)}
    silent = Scripted("silent", dict.fromkeys(good, "silence"))
    chain = chain_of(Scripted("a", good), silent, Scripted("b", good), attempt_s=2.0)
    actions: list[Callable[[], Any]] = [
        chain.head,
        chain.fees,
        lambda: chain.submit(b"raw"),
        lambda: chain.known([bytes(32)]),
    ]
    for action in actions:
        started = trio.current_time()
        await action()
        assert trio.current_time() - started < 0.2
    for _ in range(4):
        await chain.head()
    started = trio.current_time()
    await chain.head()
    assert trio.current_time() == started, "once it is known to be silent, nobody waits for it"
    assert len(silent.asked) > 5, "but it is asked, and may come back"


async def test_a_broadcast_reaches_endpoints_with_an_open_circuit(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """An endpoint that accepts a transaction but withholds it must not be its only recipient."""
    good = {"eth_sendRawTransaction": "0x", "eth_getBlockByNumber": numbered(5, bytes(32))}
    censor, slow = Scripted("censor", good), Scripted("slow", good)
    slow.delay = 0.04
    chain = chain_of(censor, slow, quorum=1)
    chain.endpoints.health[1].open_until = trio.current_time() + 60
    await chain.head()
    assert slow.answered == [], "a hint is not waited for"
    await chain.submit(b"raw")
    assert slow.answered == ["eth_sendRawTransaction"]


async def test_only_the_private_relay_receives_a_transaction(
    autojump_clock: trio.testing.MockClock,
) -> None:
    public = Scripted("public", {"eth_getTransactionByHash": None, "eth_sendRawTransaction": "0x"})
    relay = Scripted("relay", {"eth_sendRawTransaction": "0x"})
    chain = chain_of(public, quorum=1, send=(relay,))
    sent = await chain.submit(b"raw")
    assert relay.answered == ["eth_sendRawTransaction"]
    assert "eth_sendRawTransaction" not in public.asked
    assert await chain.known([sent, bytes(32)]) == (True, False), "the relay has it"
    await trio.sleep(61)
    assert await chain.known([sent]) == (False,), "it is brought again"


async def test_too_few_answers_are_waited_for(autojump_clock: trio.testing.MockClock) -> None:
    """Counterpart of the previous test: without a quorum nothing is decided early."""
    good = {"eth_getBlockByNumber": numbered(5, bytes(32))}
    silent = [Scripted(name, dict.fromkeys(good, "silence")) for name in ("b", "c")]
    chain = chain_of(Scripted("a", good), *silent, attempt_s=2.0)
    started = trio.current_time()
    with raises_fault(Reason.NO_QUORUM):
        await chain.head()
    assert trio.current_time() - started == pytest.approx(2.0)


async def test_one_refusal_and_one_timeout_do_not_count_as_a_refused_transaction(
    autojump_clock: trio.testing.MockClock,
) -> None:
    refusing = {"eth_sendRawTransaction": RpcError("a", -32000, "nonce too low")}
    for other, reason in (
        ("silence", Reason.ENDPOINT_DOWN),
        (endpoint_down("b", "refused"), Reason.ENDPOINT_DOWN),
        (refusing["eth_sendRawTransaction"], Reason.TX_REFUSED),
    ):
        chain = chain_of(Scripted("a", refusing), Scripted("b", {"eth_sendRawTransaction": other}))
        with raises_fault(reason):
            await chain.submit(b"raw")


async def test_a_flood_of_head_notifications_is_rate_limited(
    autojump_clock: trio.testing.MockClock, nursery
) -> None:
    endpoint = Scripted("a", {"eth_getBlockByNumber": numbered(5, bytes(32))})
    chain = chain_of(endpoint)

    async def cry() -> None:
        while True:
            chain.poke()
            await trio.sleep(0.01)

    async def emit(event: ChainEvent) -> None: ...

    nursery.start_soon(chain.run, emit)
    nursery.start_soon(cry)
    await trio.sleep(1.0)
    before = len(endpoint.asked)
    await trio.sleep(2.0)
    assert 15 < len(endpoint.asked) - before < 25, "ten looks a second"


async def test_the_final_block_is_asked_for_with_the_head(
    autojump_clock: trio.testing.MockClock,
) -> None:
    endpoint = Scripted("a", {"eth_getBlockByNumber": numbered(5, bytes(32))})
    requests = list[int]()

    async def batch(several: Sequence[Request]) -> list[Any]:
        requests.append(len(several))
        return await Scripted.batch(endpoint, several)

    endpoint.batch = batch  # type: ignore[method-assign]

    async def emit(event: ChainEvent) -> None: ...

    with trio.move_on_after(10.0):
        await chain_of(endpoint, finality=Tag()).run(emit)
    assert requests.count(2) > 10
    assert len(endpoint.asked) - sum(requests) < 5, "beside them only the first look asks"


async def test_balances_are_read_in_one_request() -> None:
    answers = {"eth_getBlockByNumber": numbered(5, bytes(32)), "eth_getBalance": "0x7"}
    endpoint = Scripted("a", answers)
    assert await chain_of(endpoint).balances([OURS, OUTSIDER]) == (7, 7)
    assert endpoint.asked == ["eth_getBlockByNumber", *["eth_getBalance"] * 2]
    answers["eth_getBalance"] = "0xzz"
    with pytest.raises(RemoteFault):
        await chain_of(endpoint).balances([OURS])


# logs ------------------------------------------------------------------------------------------


async def test_a_block_without_receipts_is_not_asked_for_logs() -> None:
    endpoint = Scripted("a", {})
    empty = replace(codec.header(CHAIN, BLOCK), receipts_root=EMPTY_ROOT)
    assert await chain_of(endpoint).stretch([OURS], [empty]) == ()
    assert not endpoint.asked


def logged(**changes: Any) -> dict[str, Any]:
    entry = {
        "blockHash": BLOCK["hash"],
        "blockNumber": BLOCK["number"],
        "logIndex": "0x0",
        "transactionHash": "0x" + "aa" * 32,
        "address": codec.to_hex(OURS),
        "topics": [codec.to_hex(TOPIC)],
        "data": "0x",
    }
    return entry | changes


@pytest.mark.parametrize(
    "changes",
    [
        {"address": codec.to_hex(OUTSIDER)},
        {"topics": ["0x" + "08" * 32]},
        {"topics": []},
        {"blockNumber": "0x6"},
        {"blockHash": "0x" + "09" * 32},
    ],
)
async def test_logs_outside_the_filter_are_rejected(
    changes: dict[str, Any], autojump_clock: trio.testing.MockClock
) -> None:
    endpoint = Scripted("a", {"eth_getBlockByHash": BLOCK, "eth_getBlockByNumber": BLOCK})
    chain, at = chain_of(endpoint), codec.header(CHAIN, BLOCK).ref
    endpoint.answers["eth_getLogs"] = [logged()]
    assert len(await chain.logs([OURS], at, [TOPIC])) == 1
    assert len(await chain.history([OURS], BlockNumber(1), at, [TOPIC])) == 1
    endpoint.answers["eth_getLogs"] = [logged(), logged(**changes)]
    with pytest.raises(RemoteFault):
        await chain.logs([OURS], at, [TOPIC])
    if "blockHash" not in changes:
        with pytest.raises(RemoteFault):
            await chain.history([OURS], BlockNumber(1), at, [TOPIC])


async def test_a_receipt_in_a_block_that_finality_excludes_is_rejected() -> None:
    first = numbered(5, bytes(32))
    second = numbered(6, codec.data(first["hash"]))
    endpoint = Scripted("a", {"eth_getTransactionReceipt": {**RECEIPT, "blockHash": first["hash"]}})
    chain, transaction = chain_of(endpoint), codec.data(RECEIPT["transactionHash"])
    tracker = chain._follower.tracker
    for block in (first, second):
        tracker.offer(codec.header(CHAIN, block))
    forged = {**RECEIPT, "blockHash": "0x" + "0f" * 32}
    endpoint.answers["eth_getTransactionReceipt"] = forged
    assert await chain.receipt(transaction), "nothing is final: who knows"
    tracker.finalize(codec.header(CHAIN, first))
    with pytest.raises(RemoteFault):
        await chain.receipt(transaction)
    endpoint.answers["eth_getTransactionReceipt"] = {**RECEIPT, "blockHash": first["hash"]}
    assert await chain.receipt(transaction)
    endpoint.answers["eth_getTransactionReceipt"] = {**forged, "blockNumber": "0x6"}
    assert await chain.receipt(transaction), "nor is this height"


# finality --------------------------------------------------------------------------------------


async def test_data_proven_by_a_light_client_is_not_requested() -> None:
    final = codec.header(CHAIN, BLOCK)
    proven = [final]
    nobody = Scripted("nobody", {})
    chain = chain_of(nobody, finality=LightClientFinality(lambda: proven[-1] if proven else None))
    assert await chain.head(Level.FINAL) == final
    proven.clear()
    with raises_fault(Reason.MISSING_BLOCK):
        await chain.head(Level.FINAL)
    assert nobody.asked == []
