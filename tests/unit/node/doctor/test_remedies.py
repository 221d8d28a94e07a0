"""The doctor's remedies for endpoints and gas fit the fault and name the chain."""

from types import SimpleNamespace

from keeper.chain.gas_estimates import GasEstimates
from keeper.node.doctor import chains
from keeper.node.doctor.chains import EndpointSample, endpoints, gas
from keeper.transactions.request import SenderRole


def test_an_endpoint_of_another_chain_is_to_be_replaced():
    (finding,) = endpoints(8453, [EndpointSample("http://127.0.0.1:1", 0.1, 42161)])
    assert finding.remedy == "replace it in [chains.8453] with an endpoint of base (8453)"


def test_missing_gas_is_asked_for_on_a_named_chain():
    assert (
        "native token on base (8453)" in gas(8453, "", bytes(20), 0, 1, live=True, units=1).remedy
    )


async def test_accounts_have_the_names_that_the_wallet_shows(monkeypatch):
    async def call(method, *params):
        if method == "eth_getBlockByNumber":
            return {}
        return "0x1" if "pending" in params else "0x0"

    monkeypatch.setattr(chains, "account_of", lambda *_: bytes(20))
    chain = SimpleNamespace(id=8453, contracts=(), contract=lambda _: None)
    roles = SenderRole.SETTLEMENT, SenderRole.URGENT
    findings = await chains._check_contracts_and_accounts(
        SimpleNamespace(hub=0), chain, "keys", roles, True, False, call, GasEstimates(), None
    )
    assert [finding.check for finding in findings] == ["chain_8453_gas", "chain_8453_nonces"] * 2
    for finding, name in zip(findings, ("guard", "guard", "operator", "operator"), strict=True):
        assert name in finding.message.split()
