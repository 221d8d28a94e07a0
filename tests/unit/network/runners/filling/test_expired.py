"""An order that expires after the policy skipped it is shown with the policy's reason."""

from types import SimpleNamespace

from keeper.network.runners.filling.expired import SHOWN_S, ExpiredOrders
from policies.api import Skip


def test_only_an_unfilled_order_is_named_and_only_for_an_hour():
    clock = SimpleNamespace(now=lambda: 0.0)
    expired, orders = ExpiredOrders(clock), (b"filled", b"missed")
    expired.record([Skip(order, "it pays too little") for order in orders], orders)
    expired.record([Skip(b"missed", "the deadline is only 5 ms away")], orders)
    expired.update(orders, lambda _: False)
    assert not expired.note()
    expired.update((), lambda order: order == b"missed")
    assert expired.note().startswith("1 order expired")
    assert expired.note().endswith("it pays too little")
    clock.now = lambda: SHOWN_S
    assert not expired.note()
