from decimal import Decimal
from types import SimpleNamespace

import pytest
import trio
from eth_abi.abi import encode

from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.metrics import Metrics
from keeper.devnet.hyperliquid.server import serve
from keeper.guard.adapters.read_only import GmxVenue
from keeper.guard.service import Guard
from keeper.transactions.request import Mode
from keeper.venues import gmx
from keeper.venues.public_api import PublicApi
from tests.support.exchanges.gmx import OUTPUTS, OWNER, oracle_answer
from tests.support.guard.pairs import PairEnv, Venues, alerts
from tests.support.manual_clock import TrioClock
from tests.support.servers.transport import json_response, replace_transport


@pytest.fixture
def reader(monkeypatch):
    """A long of 10 ETH with 1 ETH of collateral, $20 of fees and a requirement of $200."""
    outputs = dict(OUTPUTS)

    async def read(chain, calls, gas):
        by_selector = {keccak(name.encode())[:4]: output for name, output in outputs.items()}
        return SimpleNamespace(
            results=[SimpleNamespace(ok=True, output=by_selector[call.data[:4]]) for call in calls]
        )

    monkeypatch.setattr(gmx, "read", read)
    with serve(lambda path, _: (200, oracle_answer(path))) as url:
        yield outputs, url


async def positions(api):
    deployment = gmx.DEPLOYMENTS["gmx@arbitrum"]
    return await gmx.read_positions(None, deployment, "gmx", bytes.fromhex(OWNER[2:]), api)


async def test_collateral_in_ether_adds_to_the_delta_and_raises_the_liquidation_price(reader):
    (account,) = await positions(PublicApi("gmx", reader[1]))
    assert (account.size_of("ETH"), account.equity) == (11, 1_980)
    assert account.name.endswith("-2222"), "a guarded account is stored under this name"
    assert round(account.liquidation_price(account.holdings[0]), 2) == Decimal("1838.18")


async def test_a_reader_that_does_not_answer_is_an_error_and_not_an_empty_account(reader):
    reader[0][gmx.GET_POSITIONS] = b""
    with pytest.raises(ValueError, match="getAccountPositions of GMX's Reader"):
        await positions(PublicApi("gmx", reader[1]))


async def test_the_oracle_gets_no_request_during_its_retry_after(
    autojump_clock, reader, monkeypatch
):
    sent_at, api = set(), PublicApi("gmx", reader[1])

    async def refuse(request):
        sent_at.add(trio.current_time())
        return json_response({}, 429, retry_after="25")

    replace_transport(monkeypatch, refuse)
    for _ in range(4):
        with pytest.raises(RemoteFault):
            await positions(api)
        await trio.sleep(10)
    assert sent_at == {0, 30}


async def test_the_guard_raises_an_alert_for_a_position_near_liquidation(reader):
    reader[0][gmx.IS_LIQUIDATABLE] = encode(
        gmx.IS_LIQUIDATABLE_OUTPUT, [False, "", (900 * 10**30, 10**30, 200 * 10**30)]
    )
    env = PairEnv()
    env.section = {"url": reader[1]}
    context = env.context(name="gmx@arbitrum")
    context.evm.chains[42161] = context.evm.balances.chains[42161] = None
    venue = GmxVenue(context)
    (name,) = await venue.account_names(bytes.fromhex(OWNER[2:]))
    env.guard(OWNER, f"gmx@arbitrum/{name}")
    guard = Guard(env.store, Venues(venue, {}), Mode.LIVE, Metrics(), clock=TrioClock())
    await guard.inspect()
    env.store.database.close()
    assert alerts(guard) == {"floor"}
    assert gmx.READ_ONLY in guard.statuses()[0].protection.reason
