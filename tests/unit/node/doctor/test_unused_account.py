"""`keeper wallet withdraw` empties the housekeeping account of a keeper that still runs."""

from unittest.mock import AsyncMock

from keeper.node.doctor import accounts
from keeper.node.doctor.finding import Grade
from keeper.transactions.request import SenderRole
from tests.support.models.clearing import NETWORK, A


async def test_an_empty_account_fails_only_if_the_keeper_sends_from_it(monkeypatch):
    monkeypatch.setattr(accounts, "account_of", lambda keys, role: bytes(20))
    roles, call = (SenderRole.URGENT, SenderRole.HOUSEKEEPING), AsyncMock(return_value="0x0")
    findings = await accounts.check_accounts(
        NETWORK.chain(A), None, roles, call, gas_units=1, live=True, running=True
    )
    assert [finding.grade for finding in findings] == [Grade.FAILURE, Grade.WARNING]
