"""web3 builds the same bytes as the encoder that running keepers use."""

from types import SimpleNamespace

import pytest

from keeper.chain.rpc import RpcError
from keeper.contracts import deploy_data, encode_call
from keeper.network.deploy.contract_calls import bulk_view, creation, transaction
from keeper.transactions.calls import BatchCall

ONE, TWO = b"\xab" * 20, b"\xcd" * 20


def test_a_creation_takes_addresses_as_bytes_or_lower_case_text_and_structs_as_tuples():
    arguments = ("0x" + ONE.hex(), 1, 2, 3, [(TWO, 4)], [ONE], TWO)
    assert creation("Vault", *arguments) == BatchCall(None, deploy_data("Vault", *arguments))


def test_a_call_keeps_its_value_and_gas():
    data = encode_call("Bonds", "join", TWO, b"peer")
    call = transaction("Bonds", ONE, "join", TWO, b"peer", value=5, gas=7)
    assert call == BatchCall(ONE, data, value=5, gas=7)


async def test_a_bulk_view_is_one_batch_and_raises_the_error_of_a_failed_call():
    batches, answers = [], [f"0x{7:064x}", f"0x{9:064x}"]

    async def batch(requests):
        batches.append(requests)
        return answers

    arguments = (SimpleNamespace(batch=batch), "DevToken", ONE, "balanceOf", [ONE, TWO])
    assert await bulk_view(*arguments) == [7, 9]
    sent = ["0x" + encode_call("DevToken", "balanceOf", owner).hex() for owner in (ONE, TWO)]
    to = "0x" + ONE.hex()
    assert batches == [[("eth_call", [{"to": to, "data": data}, "latest"]) for data in sent]]
    answers[1] = RpcError("anvil", 3, "execution reverted")
    with pytest.raises(RpcError, match="execution reverted"):
        await bulk_view(*arguments)
