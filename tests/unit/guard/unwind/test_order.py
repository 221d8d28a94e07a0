"""The owner signs exactly the limits that the order has."""

from keeper.common.units import NO_DEBT, ChainId
from keeper.guard.unwind.order import UnwindOrder, helper_of, order_data
from keeper.venues.loans import repay_helper


def test_the_signed_message_has_the_orders_limits():
    order = UnwindOrder(bytes(20), bytes(20), bytes(20), 1_100_000, 1_200_000, 75, 99)
    message = order_data(order, bytes(20), ChainId(1))["message"]
    limits = [message[name] for name in ("below", "above", "slip", "until")]
    assert limits == [11 * 10**17, 12 * 10**17, 75, 99]


def test_a_lifted_limit_is_the_largest_uint256_as_the_contracts_expect():
    order = UnwindOrder(bytes(20), bytes(20), bytes(20), NO_DEBT, NO_DEBT, 75, 99)
    assert order.row()[3:5] == (2**256 - 1,) * 2


def test_the_released_helpers_keep_their_addresses():
    """Allowances and signatures name them, and an edit of a shared Vyper module moves them."""
    pool = bytes([1]) * 20
    assert helper_of(pool).hex() == "88e1b2be1c7f0003c4f24b53be4b8fcd95c40a23"
    assert repay_helper.helper_address().hex() == "1a4155276591ba909af37d1cb895d8bb68509471"
