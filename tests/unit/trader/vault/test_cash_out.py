"""A withdrawal of everything leaves what positions and losses need, and names it."""

from dataclasses import replace

import pytest

from keeper.settings.network import Token
from keeper.trader import RefusedError
from keeper.trader.page.forms import read_number
from keeper.trader.vault import balances as vault
from keeper.trader.vault import cash_out
from tests.support.models.clearing import USD, USDC, WETH, A, B
from tests.support.models.statements import (
    PARAMETERS,
    cash,
    connection_to,
    ether,
    position,
    statement_of,
)

DOLLAR, ETHER = Token(USDC, bytes(20), 6), Token(WETH, bytes(20), 18)


def test_the_kept_ether_still_pays_a_loss_after_a_fall_of_a_tenth():
    statement = statement_of([ether(10)], realised=-4_000)
    kept = ether(10).size - cash_out.withdrawable(statement, A, ETHER)[0]
    weight_ppm = statement.engine.live.marks.rate(ether(1)).weight
    secured_uusd = kept * 1_800 * weight_ppm // 10**18
    assert 4_000 * USD <= secured_uusd < 4_400 * USD


@pytest.mark.parametrize("realised", [0, -700, 300])
@pytest.mark.parametrize("coins", [0, 2, -2])
@pytest.mark.parametrize("token", [DOLLAR, ETHER], ids=["USDC", "WETH"])
def test_the_amount_that_a_refusal_offers_is_accepted_as_it_is_printed(token, coins, realised):
    legs = [cash(1_500), ether(1), *([position(coins)] if coins else [])]
    statement = statement_of(legs, realised=realised)
    with pytest.raises(RefusedError) as refused:
        vault.check_withdrawal(statement, A, token, 10**30)
    offer = read_number(refused.value.remedy.split()[-2], token.decimals, "Amount")
    vault.check_withdrawal(statement, A, token, offer)
    assert offer == cash_out.withdrawable(statement, A, token)[0]
    assert not vault.after_withdrawal(statement, A, token, offer).shortfall({})


def reading(monkeypatch, statement):
    """Let the module read this statement, and return a connection and its chain with a vault."""
    monkeypatch.setattr(cash_out, "read_statement", lambda *_, **__: statement)
    connection = connection_to()
    return connection, connection.chain(A)


def test_a_whole_withdrawal_names_the_gain_that_it_leaves():
    amount, note = cash_out.withdrawable(statement_of([cash(900)], realised=13_000), A, DOLLAR)
    assert 880 * USD < amount <= 900 * USD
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


def test_no_ether_stays_for_a_loss_that_dollars_pay():
    def kept(dollars):
        statement = statement_of([cash(dollars), ether(10)], realised=-4_000)
        return ether(10).size - cash_out.withdrawable(statement, A, ETHER)[0]

    assert kept(5_000) == 0
    assert 0.5 < kept(2_000) / kept(0) < 0.55


def test_all_means_the_largest_balance_of_one_vault_and_names_that_of_another():
    earlier = replace(cash(1), venue=bytes(20))
    assert cash_out.withdrawable(statement_of([cash(7)]), A, DOLLAR) == (7 * USD, "")
    amount, note = cash_out.withdrawable(statement_of([earlier, cash(7)]), A, DOLLAR)
    assert amount == 7 * USD
    assert note.startswith("1 USDC stays in another vault")
    with pytest.raises(RefusedError, match="no USDC"):
        cash_out.withdrawable(statement_of([]), A, DOLLAR)
