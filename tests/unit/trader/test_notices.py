"""A near liquidation, a past one and a debt are told in words, and each remedy works."""

import re
from dataclasses import replace

import pytest

from keeper.common.errors import UnreachableError
from keeper.settings.network import Token
from keeper.trader import HistoryEntry, notices
from keeper.trader.page.forms import read_number
from tests.support.models.clearing import E8, UNIT, USD, USDC, B
from tests.support.models.statements import cash, ether, position, statement_of


def warning(statement):
    return notices.danger_warning(statement, statement.state)


@pytest.mark.parametrize("coins", [7, -7])
def test_each_remedy_of_a_near_liquidation_ends_the_warning(coins):
    def holding(collateral):
        return statement_of([collateral, position(coins)])

    dollars = next(at for at in range(100, 9_000, 50) if holding(cash(at)).state.health_ppm > 1.1e6)
    near = holding(cash(dollars))
    deposit, size = re.search(r"deposit \$(\S+) in USDC, or close (\S+)", warning(near)).groups()
    funded = holding(replace(cash(0), size=dollars * USD + read_number(deposit, 6, "")))
    change = read_number(size, 8, "") * (-1 if coins > 0 else 1)
    reduced = near.after_fill(B, "ETH-USD", change, change * 2_000 * USD // UNIT).estimated()
    for after in (funded, reduced):
        assert after.state.health_ppm == pytest.approx(notices.RESTORED_PPM, rel=0.01)
        assert not warning(after)


def test_no_close_is_advised_once_the_equity_is_gone():
    assert warning(statement_of([cash(100), position(7)], realised=-200)).endswith("in USDC")


def test_a_debt_is_named_with_what_it_leaves_of_a_deposit(monkeypatch):
    statement = statement_of([cash(1_000)], realised=-1_564)
    assert notices.debt_warning(statement).startswith("the account owes $564.00")
    monkeypatch.setattr(notices, "read_statement", lambda *_, **__: statement)
    texts = [notices.deposit_warning(None, Token(USDC, b"", 6), n * USD) for n in (1_000, 500)]
    assert [text.rpartition(", and ")[2] for text in texts] == [
        "about $436.00 of it remains",
        "nothing of it remains",
    ]
    assert not notices.debt_warning(statement_of([ether(1)], realised=-1_900))


def test_the_parts_of_a_liquidation_are_told_together_with_what_remains():
    def part(time, coins, dollars):
        figures = -coins * UNIT, dollars * E8, 50 * USD, -300 * USD
        return HistoryEntry(B, 1, time, "", "liquidation", "ETH-USD", 8, *figures)

    state = statement_of([cash(900), position(4)]).state
    entries = part(90_060, 1, 1_700), part(90_000, 3, 1_900), part(0, 9, 2_500)
    assert notices.liquidation_text(entries, lambda: state) == (
        f"keepers liquidated 4 ETH-USD on chain {B} at an average of $1,850.00 on"
        " 1970-01-02 01:01:00 UTC. That cost a bonus of $100.00, and realised a loss of $600.00."
        " The account still holds 4 ETH-USD"
    )


def test_a_liquidation_is_not_told_together_with_an_earlier_or_a_later_position():
    def entry(time, kind, coins):
        return HistoryEntry(B, 1, time, "", kind, "ETH-USD", 8, coins * UNIT, 2_000 * E8, 0, 0)

    state = statement_of([cash(900), position(4)]).state
    entries = [entry(10, "liquidation", -3), entry(20, "open", 5), entry(30, "liquidation", -1)]
    text = notices.liquidation_text(entries, lambda: state)
    assert text.startswith("keepers liquidated 1 ETH-USD")
    assert "still holds 4" in text
    assert "still holds" not in notices.liquidation_text(entries[:2], lambda: state)


def unreadable(*_, **__):
    raise UnreachableError("the endpoint is down")


def test_a_deposit_says_that_a_debt_is_unknown_while_a_chain_cannot_be_read(monkeypatch):
    monkeypatch.setattr(notices, "read_statement", unreadable)
    text = notices.deposit_warning(None, Token(USDC, b"", 6), USD)
    assert text.startswith("it is unknown whether keepers take a debt from this deposit")
    assert "the endpoint is down" in text


def test_a_liquidation_says_why_the_rest_of_its_position_is_unknown():
    entry = HistoryEntry(B, 1, 10, "", "liquidation", "ETH-USD", 8, -UNIT, 2_000 * E8, 0, 0)
    text = notices.liquidation_text([entry], unreadable)
    assert text.startswith("keepers liquidated 1 ETH-USD")
    assert "It is unknown what remains there: the endpoint is down" in text
