"""A withdrawal of everything follows a balance that keepers lower meanwhile."""

from unittest.mock import Mock

from keeper.flows.client import cash_out, vault
from keeper.settings.network import Token
from tests.support.clearing_model import USD, WETH, A
from tests.support.statements import connection_to, ether, statement_of


def test_the_new_balance_is_requested_after_a_loss_is_collected(monkeypatch):
    requests = Mock()
    payments = Mock(side_effect=[vault.BalanceTooLowError("the balance fell"), "paid"])
    monkeypatch.setattr(cash_out, "read_statement", lambda *_, **__: Mock(legs=(), traded=()))
    monkeypatch.setattr(vault, "whole_balance", Mock(side_effect=[1_000, 900]))
    monkeypatch.setattr(vault, "request_withdrawal", requests)
    monkeypatch.setattr(cash_out, "wait_for_payment", payments)
    assert cash_out.withdraw_all(Mock(), None, None, b"", check=True, wait=True) == "paid"
    assert [call.args[3] for call in requests.call_args_list] == [1_000, 900]


def test_the_kept_ether_still_pays_a_loss_after_a_fall_of_a_tenth(monkeypatch):
    statement = statement_of([ether(10)], realised=-4_000)
    connection = connection_to()
    monkeypatch.setattr(cash_out, "read_statement", lambda *_, **__: statement)
    monkeypatch.setattr(cash_out, "unseen_loss", lambda *_: 0)
    token = Token(WETH, bytes(20), 18)
    kept = cash_out.kept_for_losses(connection, connection.chain(A), token, 10 * 10**18)
    weight_ppm = statement.engine.live.marks.rate(ether(1)).weight
    secured_uusd = kept * 1_800 * weight_ppm // 10**18
    assert 4_000 * USD <= secured_uusd < 4_400 * USD
