"""web3 builds the same bytes as the encoder that running keepers use."""

from keeper.contracts import deploy_data, encode_call
from keeper.devnet.contract_calls import creation, transaction
from keeper.transactions.batch_sender import BatchCall

ONE, TWO = b"\xab" * 20, b"\xcd" * 20


def test_a_creation_takes_addresses_as_bytes_or_lower_case_text_and_structs_as_tuples():
    arguments = ("0x" + ONE.hex(), 1, 2, 3, [(TWO, 4)], [ONE])
    assert creation("Vault", *arguments) == BatchCall(None, deploy_data("Vault", *arguments))


def test_a_call_keeps_its_value_and_gas():
    data = encode_call("Bonds", "join", TWO, b"peer")
    call = transaction("Bonds", ONE, "join", TWO, b"peer", value=5, gas=7)
    assert call == BatchCall(ONE, data, value=5, gas=7)
