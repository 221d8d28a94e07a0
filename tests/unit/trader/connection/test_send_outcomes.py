"""A call that may have been executed never reaches a program as refused."""

from functools import partial
from types import SimpleNamespace

import pytest
import trio
from eth_abi.abi import encode
from trio.testing import MockClock

from keeper.chain.port import Simulation
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.trader import OutcomeUnknownError, RefusedError, StillPendingError
from keeper.trader.connection.session import Connection
from keeper.transactions.calls import BatchCall
from keeper.transactions.sessions.notes import PendingTransactions
from keeper.transactions.signing.signer import Signer
from tests.unit.transactions.sessions.faulty_chain import FaultyChain

APPROVE, DEPOSIT = BatchCall(b"\x01" * 20, b"approve"), BatchCall(b"\x02" * 20, b"deposit")
NO_FUNDS = RemoteFault("endpoints", Reason.TX_REFUSED, "insufficient funds")


@pytest.fixture
def chain():
    chain = FaultyChain()
    chain.mines = False
    return chain


@pytest.fixture
def notes_file(tmp_path):
    return tmp_path / "pending.json"


@pytest.fixture
def connection(notes_file):
    signer, notes = Signer(b"\x07" * 32), PendingTransactions(notes_file)
    return Connection(None, {}, signer.address, None, timeout_s=0, signer=signer, pending=notes)


@pytest.fixture
def error_of(chain, connection):
    async def send(*calls):
        with pytest.raises((RefusedError, StillPendingError)) as caught:
            await connection.key_sender.send(calls, chain)
        return caught.type

    return send


async def test_a_call_that_a_wallet_may_have_sped_up_is_not_refused(
    chain, error_of, autojump_clock
):
    chain.mined_nonce, chain.lookups = 1, [None] * 99
    assert await error_of(DEPOSIT) is OutcomeUnknownError


async def test_the_same_call_on_another_chain_does_not_hide_an_unknown_outcome(
    chain, error_of, autojump_clock
):
    assert await error_of(DEPOSIT) is StillPendingError
    chain.id, chain.pool, chain.mined_nonce, chain.lookups = chain.id + 1, [], 1, [None] * 99
    assert await error_of(DEPOSIT) is OutcomeUnknownError


@pytest.mark.parametrize("is_repeat", [False, True])
async def test_a_call_that_is_still_running_is_neither_sent_again_nor_refused(
    chain, connection, error_of, autojump_clock, is_repeat
):
    if is_repeat:
        assert await error_of(APPROVE, DEPOSIT) is StillPendingError
    async with trio.open_nursery() as nursery:
        nursery.start_soon(connection.key_sender.send, [APPROVE, DEPOSIT], chain)
        await trio.sleep(5)
        assert await error_of(APPROVE, DEPOSIT) is OutcomeUnknownError
        assert await error_of(DEPOSIT) is OutcomeUnknownError
        chain.mines = True
    assert (chain.nonces, connection.pending.calls()) == (2, [])


async def test_a_repeat_gets_its_receipt_when_no_file_can_be_created(
    chain, connection, error_of, autojump_clock, monkeypatch
):
    def read_only(*_):
        raise PermissionError

    assert await error_of(DEPOSIT) is StillPendingError
    chain.mines = True
    with monkeypatch.context() as patch:
        patch.setattr("os.open", read_only)
        assert len(await connection.key_sender.send([DEPOSIT], chain)) == 1
        assert await error_of(APPROVE) is RefusedError
    assert chain.nonces == 1


async def test_a_refused_approval_does_not_hide_the_pending_call_after_it(
    chain, error_of, autojump_clock
):
    assert await error_of(APPROVE, DEPOSIT) is StillPendingError
    chain.faults = [NO_FUNDS]
    assert await error_of(APPROVE, DEPOSIT) is StillPendingError


async def test_a_call_that_every_endpoint_refused_is_refused(chain, error_of, autojump_clock):
    chain.faults = [None, NO_FUNDS]
    assert await error_of(APPROVE, DEPOSIT) is RefusedError


def test_a_resumed_step_accepts_the_faster_copy_that_it_finds(chain, connection, monkeypatch):
    def run(_self, _chain, work):
        return trio.run(work, chain, clock=MockClock(autojump_threshold=0))

    answers = {"eth_getTransactionCount": "0x1"}
    answers["eth_getTransactionByHash"] = {"input": "0x" + DEPOSIT.data.hex()}
    copy = SimpleNamespace(transaction=b"\xcc")
    monkeypatch.setattr(Connection, "run", run)
    monkeypatch.setattr(Connection, "account", bytes(32))
    monkeypatch.setattr(
        Connection, "request", lambda _self, _chain, method, *_, decode: decode(answers[method])
    )
    monkeypatch.setattr(Connection, "watch", lambda *_: lambda: [copy])
    monkeypatch.setattr(Connection, "receipt", lambda _self, _chain, transaction: transaction)
    with pytest.raises(StillPendingError):
        connection.run(chain.id, partial(connection.key_sender.send, [DEPOSIT]))
    chain.mined_nonce, chain.lookups = 1, [None] * 99
    assert connection.find_sent(chain.id, [DEPOSIT], bytes(32), 0) == "0xcc"
    assert not connection.pending.calls()


@pytest.mark.parametrize("message", ["execution reverted", "execution reverted: token: paused"])
async def test_the_reason_of_a_refusal_is_the_contracts_own(chain, connection, message):
    async def revert(*_):
        output = bytes.fromhex("08c379a0") + encode(["string"], ["token: paused"])
        return Simulation(False, output, reason=message)

    chain.simulate = revert
    with pytest.raises(RefusedError) as caught:
        await connection.key_sender.send([DEPOSIT], chain)
    assert caught.value.reason == "token: paused"
