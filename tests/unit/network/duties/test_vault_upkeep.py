"""Members finish queued withdrawals, and move balances to a successor vault."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from keeper.chain.index.table import EMPTY_TABLE, IndexedLog
from keeper.common.units import ChainId
from keeper.contracts.records.vault import (
    BALANCE_TOPIC,
    QUEUED_TOPIC,
    SUCCESSOR_TOPIC,
    WITHDRAW_REQUESTED_TOPIC,
)
from keeper.network.duties import vault_upkeep
from keeper.network.duties.vault_upkeep import DELAY_TURNS, MAX_CONCURRENT, VaultUpkeep
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.veto import _CODEC, VetoRule
from keeper.snapshot.decisions import AgreedPrice
from keeper.snapshot.governance import STATE_KEY, GovernanceState
from tests.support.clearing_model import NETWORK, USD, USDC, A, B, address

READY, VAULT = 1_000, address(A, "Vault")
TOKEN = next(one.address for one in NETWORK.chain(A).tokens if one.asset == USDC)
TURN_S = 4
LEAF = b"\x08" * 32


def log(topic: bytes, first_topic: bytes, *rest: bytes, data: tuple[int, ...]) -> IndexedLog:
    topics = (topic, *(part.rjust(32, b"\0") for part in (first_topic, *rest)))
    return IndexedLog(VAULT, topics, b"".join(n.to_bytes(32, "big") for n in data))


def holding(*accounts: bytes, amount: int = 5 * USD) -> list[IndexedLog]:
    return [log(BALANCE_TOPIC, account, TOKEN, data=(amount,)) for account in accounts]


class RecordingExecutor:
    """An executor that only records its intents."""

    def __init__(self) -> None:
        self.calls: list[Any] = []
        self.done = trio.Event()

    async def submit(self, intent: Any, wait_for_finality: bool = True) -> Any:
        self.calls.append(intent)
        await self.done.wait()
        return SimpleNamespace(status=SimpleNamespace(value="done"), detail="")


class UpkeepFixture:
    """One member's vault upkeep on a stub chain."""

    def __init__(
        self, me: int, logs: list[IndexedLog], now: int = READY, decided_leaf: bytes | None = None
    ) -> None:
        self.now, self.sent = 0.0, RecordingExecutor()
        table = EMPTY_TABLE.apply([log(SUCCESSOR_TOPIC, b"\7" * 20, data=(READY,)), *logs])
        newest = SimpleNamespace(number=9, timestamp=now, table=table)
        seen: Any = {
            A: SimpleNamespace(index=SimpleNamespace(newest=newest), time=now),
            B: SimpleNamespace(index=SimpleNamespace(newest=None), time=now),
        }
        parameters = Parameters.devnet([ChainId(A), ChainId(B)])
        executor: Any = self.sent
        self.tender = VaultUpkeep(NETWORK, parameters, seen, executor, me, 4, lambda: self.now)
        prices = {USDC: AgreedPrice(USDC, 10**8, False)}
        veto_state = (
            VetoRule().initial() if decided_leaf is None else _CODEC.encode((decided_leaf,))
        )
        agreed = SimpleNamespace(prices=prices, outstanding=(), rules={"stop": veto_state})
        self.final: Any = SimpleNamespace(state=agreed)
        self.tender.on_final(self.final)

    async def begun(self, at: float) -> int:
        """Return the number of calls that this member has submitted by time `at`."""
        self.now = at
        async with trio.open_nursery() as nursery:
            self.tender.poll(nursery)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        return len(self.sent.calls)


@pytest.mark.parametrize("me", range(4))
async def test_members_try_in_turn(me: int) -> None:
    fixture = UpkeepFixture(me, holding(bytes(31) + b"\1"))
    assert await fixture.begun(0) == (me == 0)
    assert await fixture.begun(me * TURN_S) == 1
    (intent,) = fixture.sent.calls
    assert (intent.to, intent.chain) == (VAULT, A)


async def test_nothing_moves_before_the_delay_is_over() -> None:
    fixture = UpkeepFixture(0, holding(bytes(31) + b"\1"), now=READY - 1)
    assert await fixture.begun(10**6) == 0


async def test_a_balance_below_the_transfer_minimum_stays() -> None:
    fixture = UpkeepFixture(0, holding(bytes(31) + b"\1", amount=9_999))
    assert await fixture.begun(10**6) == 0


async def test_pending_payments_come_first_for_a_limited_time() -> None:
    account = bytes(31) + b"\1"
    withdrawal = log(WITHDRAW_REQUESTED_TOPIC, account, TOKEN, data=(USD, 7, 1))
    fixture = UpkeepFixture(0, [*holding(account), withdrawal])
    assert await fixture.begun(0) == 0
    assert await fixture.begun(DELAY_TURNS * TURN_S) == 1


async def test_concurrent_moves_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    people = [bytes(4) + n.to_bytes(28, "big") for n in range(MAX_CONCURRENT + 5)]
    assert await UpkeepFixture(0, holding(*people)).begun(0) == MAX_CONCURRENT
    monkeypatch.setattr(vault_upkeep, "MAX_CONCURRENT", 10**6)
    assert await UpkeepFixture(0, holding(*people)).begun(0) == len(people)


@pytest.mark.parametrize(
    ("made", "now", "calls"), [(LEAF, 50, 1), (LEAF, 49, 0), (bytes(32), 50, 0)]
)
async def test_queued_decisions_are_finished_after_their_delay(
    made: bytes, now: int, calls: int
) -> None:
    queued = log(QUEUED_TOPIC, LEAF, bytes(31) + b"\1", data=(int.from_bytes(TOKEN, "big"), 7, 50))
    fixture = UpkeepFixture(int.from_bytes(LEAF[:4], "big") % 4, [queued], now, made)
    assert await fixture.begun(0) == calls


async def test_the_transfer_minimum_follows_governance() -> None:
    fixture = UpkeepFixture(0, holding(bytes(31) + b"\1"))
    initial = Parameters.devnet([ChainId(A), ChainId(B)])
    raised = replace(initial, clearing=replace(initial.clearing, transfer_minimum=6 * USD))
    fixture.final.state.rules[STATE_KEY] = GovernanceState(raised.encode()).encode()
    fixture.tender.on_final(fixture.final)
    assert await fixture.begun(10**6) == 0
