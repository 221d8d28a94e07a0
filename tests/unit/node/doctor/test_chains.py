"""The doctor's remedies for endpoints and gas fit the fault and name the chain."""

from types import SimpleNamespace

from keeper.node.doctor import accounts
from keeper.node.doctor.endpoints import EndpointSample, grade_endpoints
from keeper.transactions.request import SenderRole


def test_an_endpoint_of_another_chain_is_to_be_replaced():
    (finding,) = grade_endpoints(8453, [EndpointSample("http://127.0.0.1:1", 0.1, 42161)])
    assert finding.remedy == "replace it in [chains.8453] with an endpoint of base (8453)"


def test_missing_gas_is_asked_for_on_a_named_chain():
    finding = accounts.grade_gas(8453, "", bytes(20), 0, 1, live=True, units=1)
    assert "native token on base (8453)" in finding.remedy


async def test_accounts_have_the_names_that_the_wallet_shows(monkeypatch):
    async def call(method, *params):
        return "0x1" if "pending" in params else "0x0"

    monkeypatch.setattr(accounts, "account_of", lambda *_: bytes(20))
    chain = SimpleNamespace(id=8453, contracts=())
    roles = SenderRole.SETTLEMENT, SenderRole.URGENT
    findings = await accounts.check_accounts(
        chain, "keys", roles, call, gas_units=500_000, live=True, running=False
    )
    assert [finding.check for finding in findings] == ["chain_8453_gas", "chain_8453_nonces"] * 2
    for finding, name in zip(findings, ("guard", "guard", "operator", "operator"), strict=True):
        assert name in finding.message.split()
