"""The incremental read of legs notices records that a reverted block takes with it."""

from keeper.chain.index.table import EMPTY_TABLE, IndexedLog
from keeper.contracts.records.ledger import LossLedger
from keeper.contracts.records.vault import BALANCE_TOPIC
from keeper.snapshot.holdings import LegSources, changed_accounts
from tests.support.models.clearing import NETWORK


def test_an_account_changes_when_a_chains_only_deposit_is_reverted():
    chain, account = NETWORK.chains[0], b"\1" * 32
    deposit = IndexedLog(chain.vault, (BALANCE_TOPIC, account, bytes(32)), (1).to_bytes(32))
    before, after = (
        LegSources({chain.id: EMPTY_TABLE.apply(logs)}, LossLedger()) for logs in ([deposit], [])
    )
    assert changed_accounts(NETWORK, after, before) == {account}
