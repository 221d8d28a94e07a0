"""A withdrawal of everything follows a balance that keepers lower meanwhile."""

from unittest.mock import Mock

from keeper.flows.client import cash_out, vault


def test_the_new_balance_is_requested_after_a_loss_is_collected(monkeypatch):
    requests = Mock()
    payments = Mock(side_effect=[vault.BalanceTooLowError("the balance fell"), "paid"])
    monkeypatch.setattr(cash_out, "read_statement", lambda _: Mock(legs=(), traded=()))
    monkeypatch.setattr(vault, "whole_balance", Mock(side_effect=[1_000, 900]))
    monkeypatch.setattr(vault, "request_withdrawal", requests)
    monkeypatch.setattr(cash_out, "wait_for_payment", payments)
    assert cash_out.withdraw_all(Mock(), None, None, b"", check=True, wait=True) == "paid"
    assert [call.args[3] for call in requests.call_args_list] == [1_000, 900]
