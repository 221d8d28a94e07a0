"""A scenario's report reads a chain that keeps making blocks."""

import pytest

from keeper.common.hashing import keccak
from keeper.contracts.records.vault import balances
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.results import read_chain
from keeper.network.deploy.contract_calls import transaction
from keeper.network.deploy.contracts import deploy_chain
from keeper.settings.parameters import Parameters
from tests.support.anvil import chain_of

pytestmark = pytest.mark.anvil


async def test_logs_and_token_balances_are_read_at_the_same_block(anvil_binary):
    async with chain_of(anvil_binary) as anvil:
        wallet = BatchSender(anvil.rpc, anvil.chain, anvil.key(0))
        spec = await deploy_chain(
            wallet,
            keccak(b"results"),
            Parameters.devnet([anvil.chain]),
            hub=True,
            venue=False,
            markets=[],
            assets=[("USDC", 10**8)],
            receivers=[keccak(bytes([at])) for at in range(4)],
        )
        token, amount = spec.tokens[0].address, 100 * 10**6
        await wallet.send(
            transaction("DevToken", token, "mint", wallet.address, 100 * amount),
            transaction("DevToken", token, "approve", spec.vault, 100 * amount),
        )
        deposit = transaction("Vault", spec.vault, "deposit_for", keccak(b"a"), token, amount)

        class DepositBeforeEachCall:
            batch = anvil.rpc.batch

            async def call(self, method, params=()):
                await wallet.send(deposit)
                return await anvil.rpc.call(method, params)

        facts = await read_chain(DepositBeforeEachCall(), spec)
    assert facts.vault_balances == {token: amount}
    assert [held for *_, held in balances(spec, facts.table)] == [amount]


async def test_fewer_blocks_are_read_at_once_if_an_answer_is_too_large(anvil_binary, monkeypatch):
    async with chain_of(anvil_binary) as anvil:
        wallet, parameters = BatchSender(anvil.rpc, anvil.chain, anvil.key(0)), Parameters.devnet()
        spec = await deploy_chain(
            wallet, keccak(b"results"), parameters, hub=True, venue=False, markets=[],
            assets=[("USDC", 10**8)],
        )  # fmt: skip
        register = transaction("Vault", spec.vault, "register", 0, gas=100_000)
        for raw in await wallet.sign([register] * 100):
            await anvil.rpc.call("eth_sendRawTransaction", [raw])
            await anvil.mine()
        whole = await read_chain(anvil.rpc, spec)
        monkeypatch.setattr("keeper.chain.rpc.MAX_BODY", 50_000)
        monkeypatch.setattr("keeper.devnet.results.RECEIPT_BLOCKS", 500)
        in_parts = await read_chain(anvil.rpc, spec)
    assert len(whole.logs) >= 100
    assert in_parts.logs[: len(whole.logs)] == whole.logs
    assert in_parts.gas.items() >= whole.gas.items()
