"""The batch sender on a real node: estimated gas, and transactions that the node drops."""

import pytest
import trio

from keeper.devnet.batch_sender import BatchSender, broadcast
from keeper.devnet.chains import mnemonic_key
from keeper.transactions.calls import BatchCall, contract_address
from tests.support.anvil import anvil_binary, chain_of, resend_stuck_transactions  # noqa: F401
from tests.support.timeouts import fail_after

pytestmark = pytest.mark.anvil

STORING = bytes.fromhex("6460015f5500" "5f52" "6005601bf3")  # fmt: skip
"""Creates a contract that writes one storage slot."""


async def test_a_call_is_estimated_after_its_contract_exists(anvil_binary):  # noqa: F811
    async with chain_of(anvil_binary) as anvil:
        sender = BatchSender(anvil.rpc, anvil.chain, mnemonic_key(0))
        call = BatchCall(contract_address(sender.address, 0), b"x")
        creation, stored = await sender.send(BatchCall(None, STORING), call)
    assert creation.block < stored.block
    assert stored.gas_used > 40_000


async def test_transactions_that_stay_queued_without_a_missing_nonce_are_sent_again(anvil_binary):  # noqa: F811
    async with chain_of(anvil_binary) as anvil, trio.open_nursery() as nursery:
        sender, call = BatchSender(anvil.rpc, anvil.chain, mnemonic_key(0)), anvil.rpc.call
        address = "0x" + sender.address.hex()
        _, *later = await sender.sign([BatchCall(b"\xb0" * 20, gas=50_000)] * 3)
        for raw in later:
            await call("eth_sendRawTransaction", [raw])
        await call("anvil_setNonce", [address, "0x1"])
        await anvil.mine()
        assert (await call("txpool_status"))["queued"] == "0x2"
        nursery.start_soon(resend_stuck_transactions, anvil)
        with fail_after(30):
            while await call("eth_getTransactionCount", [address, "latest"]) != "0x3":  # noqa: ASYNC110
                await trio.sleep(0.05)
        nursery.cancel_scope.cancel()


async def test_a_transaction_dropped_behind_a_full_block_is_sent_again(anvil_binary, monkeypatch):  # noqa: F811
    monkeypatch.setattr("keeper.devnet.batch_sender._FIRST_RESEND_S", 0.5)
    burner = b"\xfe" * 20
    calls = [BatchCall(burner, gas=14_000_000)] * 3 + [BatchCall(b"\xb0" * 20, gas=50_000)]
    async with chain_of(anvil_binary, no_mining=True) as anvil, trio.open_nursery() as nursery:
        await anvil.rpc.call("anvil_setCode", ["0x" + burner.hex(), "0xfe"])
        raws = await BatchSender(anvil.rpc, anvil.chain, mnemonic_key(0)).sign(calls)

        async def mine():
            while (await anvil.rpc.call("txpool_status"))["pending"] != "0x4":  # noqa: ASYNC110
                await trio.sleep(0.01)
            while True:
                await anvil.mine()
                await trio.sleep(0.1)

        nursery.start_soon(mine)
        mined = await broadcast(anvil.rpc, raws, must_succeed=False)
        nursery.cancel_scope.cancel()
    assert mined[-1].succeeded


async def test_a_transaction_stuck_in_anvils_queue_is_recovered(anvil_binary, monkeypatch):  # noqa: F811
    """Setting the nonce leaves the pool as it is after anvil's race with a mined predecessor."""
    monkeypatch.setattr("keeper.devnet.batch_sender._FIRST_RESEND_S", 0.2)
    async with chain_of(anvil_binary) as anvil, trio.open_nursery() as nursery:
        sender = BatchSender(anvil.rpc, anvil.chain, mnemonic_key(0))
        raws = await sender.sign([BatchCall(b"\xb0" * 20, gas=50_000)] * 3)

        async def skip_the_first():
            while (await anvil.rpc.call("txpool_status"))["queued"] != "0x2":  # noqa: ASYNC110
                await trio.sleep(0.01)
            await anvil.rpc.call("anvil_setNonce", ["0x" + sender.address.hex(), "0x1"])

        nursery.start_soon(skip_the_first)
        assert all(receipt.succeeded for receipt in await broadcast(anvil.rpc, raws[1:]))
