"""Parsing of typed and pasted hex, including the detection of mistyped addresses."""

import pytest

from keeper.common.hex_input import read_address, read_any_address, read_bytes

MIXED = "0x5aAeb6053F3E94C9b9A09f33669435E7Ef1BeAed"  # an example of ERC-55
RAW = bytes.fromhex(MIXED[2:])


@pytest.mark.parametrize(
    "text", [MIXED, MIXED.lower(), MIXED[2:], f" {MIXED}\n", "0X" + MIXED[2:], MIXED[2:].upper()]
)
def test_an_address_is_parsed_in_any_common_form(text):
    assert read_address(text) == RAW


@pytest.mark.parametrize("text", [MIXED.replace("aA", "aa"), MIXED[2:].replace("F3E", "F3e")])
def test_a_wrong_checksum_is_rejected(text):
    with pytest.raises(ValueError, match="has a typo"):
        read_address(text)


@pytest.mark.parametrize("text", ["", "0x", MIXED[:-1], MIXED + "0", "vitalik.eth", None, 7])
def test_a_malformed_address_is_rejected(text):
    with pytest.raises(ValueError, match="is not an address"):
        read_address(text)


def test_the_zero_address_is_rejected_as_a_recipient():
    zero = "0x" + "00" * 20
    assert read_any_address(zero) == bytes(20)
    with pytest.raises(ValueError, match="zero address is not allowed"):
        read_address(zero)


def test_hex_must_have_the_expected_length():
    assert read_bytes(" 0XAb01 ", 2) == b"\xab\x01"
    for wrong in ("0xab", "0xab0", "zz01"):
        with pytest.raises(ValueError, match="is not 2 bytes"):
            read_bytes(wrong, 2)
