"""web3 encodes the traders' calls to the same bytes as the encoder of running keepers."""

import subprocess
import sys

import pytest

from keeper.chain.web3_contracts import call_data
from keeper.contracts import encode_call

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
        ("Intents", "open", (9, WORD, b"order")),
    ],
    ids=lambda call: call[1],
)
def test_both_encoders_give_the_same_bytes(call):
    assert call_data(*call) == encode_call(*call)


def test_importing_the_client_does_not_import_web3():
    code = "import sys, keeper.flows.client; sys.exit('web3' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
