"""`guard.db` returns the accounts and orders that were stored."""

from contextlib import closing
from dataclasses import replace

import pytest

from keeper.common.errors import StoreError
from keeper.common.storage.store import Store
from keeper.guard.rescue import GuardedAccount, GuardSettings, Rescue, RescueMethod, RescueState
from keeper.guard.store import GuardStore
from keeper.guard.unwind.order import SignedOrder, UnwindOrder

FIRST, SECOND = (GuardedAccount(bytes([n]) * 20, "aave", GuardSettings(1, 2, 3)) for n in (1, 2))
ORDER = UnwindOrder(FIRST.owner, b"c" * 20, b"d" * 20, 1_100_000, 1_300_000, 100, 9, 2, 10**30)
SIGNED = SignedOrder(ORDER, b"signature", b"h" * 20, b"s" * 20)


def test_an_order_belongs_to_one_account_and_leaves_with_it():
    with closing(GuardStore(Store(":memory:"))) as store:
        store.save_account(FIRST)
        store.save_order(FIRST, replace(SIGNED, signature=b"older"))
        store.save_order(FIRST, SIGNED)
        assert (store.order(FIRST), store.order(SECOND)) == (SIGNED, None)
        assert store.orders() == {FIRST.key: SIGNED}
        version = store.version()
        store.remove_account(FIRST)
        assert (store.order(FIRST), store.orders()) == (None, {})
        assert store.version() != version


def test_damaged_history_is_skipped_and_a_damaged_open_rescue_is_not():
    pending = Rescue(b"open", FIRST.key, RescueMethod.REPAY, 1, 0, "", 0, 0)
    with closing(GuardStore(Store(":memory:"))) as store:

        def damage(rows):
            with store.database.durable() as connection:
                connection.execute(rows.format("SET body = substr(body, 1, 20)"))

        store.save([pending.changed(id=b"done", state=RescueState.DONE), pending])
        store.end_unwind(1, SIGNED, block=7)
        damage("UPDATE guard_rescue {} WHERE NOT open")
        damage("UPDATE guard_ended_unwind {}")
        assert (store.rescues(), store.all_ended()) == ([pending], [])
        damage("UPDATE guard_rescue {}")
        with pytest.raises(StoreError, match="a record is damaged"):
            store.rescues()
