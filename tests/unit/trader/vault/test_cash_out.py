"""A withdrawal of everything follows a balance that keepers lower meanwhile."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from keeper.settings.network import Token
from keeper.trader.vault import balances as vault
from keeper.trader.vault import cash_out
from tests.support.models.clearing import USD, WETH, A, B
from tests.support.models.statements import PARAMETERS, cash, connection_to, ether, statement_of


def test_the_new_balance_is_requested_after_a_loss_is_collected(monkeypatch):
    requests = Mock()
    payments = Mock(side_effect=[vault.BalanceTooLowError("the balance fell"), "paid"])
    monkeypatch.setattr(
        cash_out,
        "read_statement",
        lambda *_, **__: Mock(legs=(), traded=(), sealed=statement_of([]).sealed),
    )
    monkeypatch.setattr(vault, "whole_balance", Mock(side_effect=[1_000, 900]))
    monkeypatch.setattr(vault, "request_withdrawal", requests)
    monkeypatch.setattr(cash_out, "wait_for_payment", payments)
    token = Token(WETH, bytes(20), 18)
    assert cash_out.withdraw_all(Mock(), None, token, b"", check=True, wait=True) == "paid"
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


def reading(monkeypatch, statement):
    """Let the module read this statement, and return a connection and its chain with a vault."""
    monkeypatch.setattr(cash_out, "read_statement", lambda *_, **__: statement)
    monkeypatch.setattr(cash_out, "unseen_loss", lambda *_: 0)
    connection = connection_to()
    return connection, connection.chain(A)


def test_a_whole_withdrawal_names_the_gain_that_it_leaves(monkeypatch):
    connection, chain = reading(monkeypatch, statement_of([cash(900)], realised=13_000))
    monkeypatch.setattr(vault, "whole_balance", lambda *_: 900 * USD)
    amount, note = cash_out.withdrawable(connection, chain, chain.tokens[0])
    assert amount == 900 * USD
    assert "an unsettled gain of $13,000.00 stays" in note


@pytest.mark.parametrize(
    ("legs", "gain", "text"),
    [
        ([], 0, ""),
        ([], 70, "the account still has an unsettled gain of $70.00"),
        ([cash(70), ether(2)], 0, "the account still has 70 USDC and 2 WETH"),
    ],
)
def test_the_end_of_a_whole_withdrawal_names_the_rest(monkeypatch, legs, gain, text):
    connection, chain = reading(monkeypatch, statement_of(legs, realised=gain))
    assert cash_out.rest_text(connection, chain).partition(";")[0] == text


def minimum_of(dollars):
    margin = PARAMETERS.margin
    chains = tuple(replace(one, transfer_minimum=dollars * USD) for one in margin.chains)
    return replace(PARAMETERS, margin=replace(margin, chains=chains))


@pytest.mark.parametrize("gain", [{"realised": 2}, {"omitted": {B: 2 * USD}}])
def test_no_further_withdrawal_is_advised_for_a_gain_below_the_smallest_transfer(monkeypatch, gain):
    connection, chain = reading(monkeypatch, statement_of([], parameters=minimum_of(10), **gain))
    assert cash_out.rest_text(connection, chain) == (
        "a gain of $2.00 is unpaid, and may be too small for a transfer: if no balance"
        " has it once the last trade is final, it waits until it has grown to $10.00"
    )


def test_no_ether_stays_for_a_loss_that_dollars_pay(monkeypatch):
    def kept(dollars):
        statement = statement_of([cash(dollars), ether(10)], realised=-4_000)
        connection, chain = reading(monkeypatch, statement)
        return cash_out.kept_for_losses(connection, chain, chain.tokens[1], ether(10).size)

    assert kept(5_000) == 0
    assert 0.5 < kept(2_000) / kept(0) < 0.55
