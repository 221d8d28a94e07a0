"""web3 encodes the deployer's calls to the same bytes as the encoder of running keepers."""

import subprocess
import sys

import pytest
from eth_abi.abi import encode
from eth_abi.exceptions import DecodingError

from keeper.chain.web3_contracts import bulk_call_data, call_data, decode_call_result
from keeper.contracts import decode_result, encode_call

ADDRESS, WORD = b"\xab" * 20, b"\xcd" * 32


@pytest.mark.parametrize(
    "call",
    [
        ("DevToken", "approve", ADDRESS, 2**256 - 1),
        ("Vault", "deposit", 0, ADDRESS, 5),
        ("Vault", "request_withdraw", 1, ADDRESS, 5, ADDRESS),
        ("Vault", "cancel_withdraw", 1, ADDRESS),
        ("Vault", "delays"),
        ("Perps", "request_credit", 1, 5),
        ("Perps", "fill", WORD, WORD),
        ("Perps", "order", 0, WORD, -(2**255), False, 0),
        ("Perps", "credit", WORD),
        ("Perps", "waiting", WORD),
        ("DevToken", "mint", ADDRESS, 5),
        ("DevToken", "balanceOf", ADDRESS),
        ("Vault", "deposit_for", WORD, ADDRESS, 5),
        ("Intents", "open", (9, WORD, b"order")),
    ],
    ids=lambda call: call[1],
)
def test_all_encoders_give_the_same_bytes(call):
    assert call_data(*call) == bulk_call_data(*call) == encode_call(*call)


def test_a_value_outside_its_type_is_a_value_error():
    with pytest.raises(ValueError, match=r"Perps\.reduce does not accept"):
        call_data("Perps", "reduce", 0, WORD, -1, 0)


def test_fields_that_a_generation_1_market_lacks_are_zero():
    numbers = tuple(range(1, 7))
    data = encode(("bytes32", "address", *["uint256"] * 6), (WORD, ADDRESS, *numbers))
    (row,) = decode_call_result("Perps", "market", data)
    assert row[:8] == (WORD, "0x" + ADDRESS.hex(), *numbers)
    assert set(row[8:]) == {0}
    assert (row,) == decode_result("Perps", "market", data)


def test_an_empty_result_is_not_padded():
    with pytest.raises(DecodingError):
        decode_call_result("Perps", "market", b"")


@pytest.mark.slow
def test_importing_the_client_does_not_import_web3():
    code = "import sys, keeper.trader; sys.exit('web3' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
