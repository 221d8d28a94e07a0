"""The guard's report on an account: obstacles, usable funds, and its JSON."""

from contextlib import ExitStack, closing
from dataclasses import replace
from decimal import Decimal
from types import SimpleNamespace

import pytest
import trio

from keeper.common.errors import StoreError
from keeper.common.storage.store import Store
from keeper.common.units import USD
from keeper.guard import inspection
from keeper.guard.history import Usage
from keeper.guard.loans.lending import LendingChain
from keeper.guard.planner import PlannedAccount, plan
from keeper.guard.port import FundingSource, VenueReading
from keeper.guard.portfolio.view import Portfolio
from keeper.guard.protection import AccountProtection, ProtectionState
from keeper.guard.rescue import GuardedAccount, GuardSettings, RescueMethod
from keeper.guard.status import AccountStatus, status_row
from keeper.transactions.ledger import NewTask, TransactionLedger
from keeper.transactions.request import SenderRole, TransactionRequest
from keeper.venues.loans.position import Position, TokenPosition
from keeper.venues.margin_account import MarginAccount
from tests.support.guard.memory_chains import GuardEnv

SETTINGS = GuardSettings(1_250_000, 1_600_000, 100_000 * USD)
DEBT = TokenPosition(b"u", "USDC", 6, 10_000 * USD, 10**8)
HERE = FundingSource(RescueMethod.REPAY, "here", "local USDC", 10_000 * USD, 4, "here", USD)


def loan(health_ppm, sources):
    return PlannedAccount(SETTINGS, Position(b"", 1, health_ppm, (DEBT,), ()), sources, Usage())


def test_an_amount_too_small_to_use_is_explained_by_its_cause():
    _, second = plan([loan(1_050_000, [HERE]), loan(1_240_000, [HERE])], {"here": 500 * USD})
    assert "of local USDC is free for this account" in second.why
    (alone,) = plan([loan(1_200_000, [replace(HERE, minimum=5_000 * USD)])], {"here": 9_000 * USD})
    assert "$2,500 of local USDC would cost $1.00 to use" in alone.why
    assert second.actions == alone.actions == ()


@pytest.mark.parametrize(("sources", "available"), [([], 0), ([HERE], 700 * USD)])
def test_an_account_has_exactly_the_funds_of_its_sources(sources, available):
    assert plan([loan(2_000_000, sources)], {"here": 700 * USD})[0].available == available


@pytest.mark.parametrize(("deadline_s", "shown"), [(0, None), (1_800_000_000, 1_800_000_000)])
def test_the_json_has_a_deadline_only_while_a_rescue_is_pending(deadline_s, shown):
    protection = AccountProtection(ProtectionState.RESCUING, "", deadline_s=deadline_s)
    status = AccountStatus(GuardedAccount(bytes(20), "aave", SETTINGS), protection)
    assert status_row(status)["deadline"] == shown


async def test_an_account_that_was_never_read_is_unknown_with_the_cause(autojump_clock):
    env = GuardEnv()
    env.home.down = True
    async with env.run():
        (status,) = env.guard.statuses()
        assert status.protection.state is ProtectionState.UNKNOWN
        assert status.error
        assert status.error in status.protection.reason


def test_a_command_neither_creates_nor_writes_the_keepers_transaction_ledger(tmp_path):
    config = SimpleNamespace(store_file=tmp_path / "keeper.db")
    request = TransactionRequest(b"key", 1, SenderRole.URGENT, bytes(20), b"", 99, 1)
    with ExitStack() as stack:
        assert inspection.open_ledger(config, stack).task(b"key") is None
        assert not config.store_file.exists()
        with closing(Store(config.store_file)) as store:
            TransactionLedger(store).apply([NewTask(request)], 0)
        ledger = inspection.open_ledger(config, stack)
        assert ledger.task(b"key").request == request
        with pytest.raises(StoreError):
            ledger.apply([NewTask(replace(request, key=b"other"))], 0)


def test_the_portfolio_json_names_why_an_account_is_unsupported():
    account = MarginAccount("venue", "cross", (), Decimal(1))
    document = Portfolio("0x", [account, replace(account, unsupported="hedge mode")]).to_json()
    assert [row["unsupported"] for row in document["accounts"]] == [None, "hedge mode"]


async def test_a_venue_that_names_no_interval_is_read_once_a_second_in_a_rescue(
    autojump_clock, monkeypatch
):
    read, times = LendingChain.read, []

    async def plain(*arguments, urgent):
        times.append(trio.current_time())
        reading = await read(*arguments, urgent=urgent)
        return VenueReading(reading.accounts, reading.reserves, reading.progress)

    monkeypatch.setattr(LendingChain, "read", plain)
    env = GuardEnv(5_000)
    env.price, env.home.congested = 1_750, True
    async with env.run():
        await trio.sleep(8)
    assert times[-1] - times[-2] == pytest.approx(1)
