"""A command's withdrawal reaches the running guard through `guard.db`."""

from contextlib import closing
from types import SimpleNamespace

from keeper.guard.rescue import GuardedAccount
from keeper.guard.wiring import open_store, request_balance_refresh
from tests.support.guard.memory_chains import SETTINGS


def test_moved_funds_change_the_version_of_another_connection_and_no_account(tmp_path):
    config = SimpleNamespace(home=tmp_path)
    request_balance_refresh(config)
    assert not list(tmp_path.iterdir()), "a home without a guard gets no database"
    account = GuardedAccount(bytes(20), "market", SETTINGS)
    with closing(open_store(config)) as running:
        running.save_account(account)
        before = running.version()
        request_balance_refresh(config)
        assert running.version() != before
        assert running.guarded_accounts() == [account]
