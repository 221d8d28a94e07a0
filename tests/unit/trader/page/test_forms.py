"""Numbers as traders of different countries type them."""

import re

import pytest

from keeper.common.amounts import parse_units
from keeper.common.errors import ConfigError
from keeper.trader.account.figure_text import offer_text
from keeper.trader.page.forms import read_number


@pytest.mark.parametrize(
    ("text", "thousandths"),
    [("5,00", 5_000), (" 5.5 ", 5_500), ("0,125", 125), ("0.125", 125), ("1.1250", 1_125),
     ("5,000.00", 5_000_000), ("1,000,000", 10**9), ("1234,567", 1_234_567)],
)  # fmt: skip
def test_a_number_with_one_meaning_is_read(text, thousandths):
    assert read_number(text, 3, "Amount") == thousandths


@pytest.mark.parametrize(
    ("text", "cause"),
    [("5.000", "can mean 5000 or 5 "), ("50,000", "can mean 50000 or 50 "),
     ("1.125", "write 1125 or 1.1250"), ("0.0001", "at most 3 decimals"),
     *((text, "cannot read") for text in ("1.000,50", "5 000", "-5", "0", "1e3", "", "9" * 99))],
)  # fmt: skip
def test_any_other_text_is_refused_with_the_cause(text, cause):
    with pytest.raises(ConfigError, match=re.escape(cause)):
        read_number(text, 3, "Amount")


@pytest.mark.parametrize("units", [6_247, 6_247_000, 1_393_844, 500, 10**9, 12_300, 999_999])
def test_an_offer_is_read_as_it_is_printed_by_the_page_and_by_a_command(units):
    text = offer_text(units, 3)
    assert read_number(text, 3, "Amount") == parse_units(text, 3, "AMOUNT") == units
