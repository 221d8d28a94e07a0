"""A member reads the unfinalized deposits of a chain without a venue."""

from unittest.mock import patch

import pytest

from keeper.chain.index.table import IndexedLog
from keeper.chain.port import Log
from keeper.common.abi import word
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.contracts.records.vault import DEPOSITED_TOPIC, WITHDRAW_REQUESTED_TOPIC
from keeper.network.duties.head_logs import MAX_AGE_S, HeadLogs
from keeper.network.status.report_checks import head_logs_condition
from keeper.settings.network import ChainSpec, Token
from tests.support.chains.due_calls import StubChain, StubWatcher

VAULT, TOKEN, ACCOUNT = b"v" * 20, b"t" * 20, b"a" * 32
SPEC = ChainSpec(StubChain.id, (("Vault", VAULT),), (Token(b"USDC", TOKEN, 6),))


def deposit(chain, total, token=TOKEN):
    chain.logs.append(None)
    topics = DEPOSITED_TOPIC, ACCOUNT, word(token)
    chain.logs[-1] = Log(chain.ref, 0, b"", VAULT, topics, total.to_bytes(32))


async def test_deposits_follow_a_reorg_and_are_not_reported_from_a_stuck_endpoint():
    chain = StubChain()
    logs = HeadLogs(SPEC, StubWatcher(chain=chain, index=chain), 0, is_reported=True)

    async def sums(now):
        await logs.read(now)
        events = logs.events(now)
        return events and [fact.level for fact in events.facts_of(ACCOUNT).values()]

    for total in (5, 9):
        deposit(chain, total)
        assert await sums(1) == [total]
    chain.logs, chain.branch = chain.logs[:1], b"other"
    for total in (1, 2):
        deposit(chain, total, token=b"unlisted".ljust(20))
    assert await sums(2) == [5]
    assert await sums(3 + MAX_AGE_S) is None


async def test_a_member_that_cannot_report_says_why_until_it_reads_again():
    chain, causes = StubChain(), []
    logs = HeadLogs(SPEC, StubWatcher(chain=chain, index=chain), 0, is_reported=True)
    deposit(chain, 5)
    await logs.read(0)
    deposit(chain, 9)
    for now in (1, MAX_AGE_S + 1):
        refusal = RemoteFault("node", Reason.RPC_ERROR, "range too large")
        with patch.object(chain, "span", side_effect=refusal), pytest.raises(RemoteFault):
            await logs.read(now)
        causes.append(head_logs_condition(SPEC.id, logs).cause)
    assert not causes[0]
    assert "range too large" in causes[1]
    await logs.read(MAX_AGE_S + 2)
    assert not head_logs_condition(SPEC.id, logs).cause


@pytest.mark.parametrize(("amount", "final", "expected"), [(5, 0, [1]), (0, 0, []), (5, 1, [])])
async def test_only_a_waiting_withdrawal_hastens_the_reads_of_finality(amount, final, expected):
    chain, numbers = StubChain([None], final), []
    topics = WITHDRAW_REQUESTED_TOPIC, ACCOUNT, word(TOKEN)
    log = Log(chain.ref, 0, b"", VAULT, topics, amount.to_bytes(32))
    chain.logs = [IndexedLog(VAULT, topics, log.data, 1) if final else log]
    watcher = StubWatcher(chain=chain, index=chain, expect_final=numbers.append)
    await HeadLogs(SPEC, watcher, 0, is_reported=True).read(0)
    assert numbers == expected
