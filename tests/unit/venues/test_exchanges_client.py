"""The client of an exchange, over a stand-in for ccxt: permissions, wallets and errors."""

import sys
from types import SimpleNamespace

import pytest

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.venues.exchanges import EXCHANGE_KINDS, ExchangeClient, ExchangeRefusal
from tests.support.stub_exchange import BALANCE, MARKETS, PEPE, position


class BaseError(Exception):
    pass


class ExchangeError(BaseError):
    pass


@pytest.fixture
def client_of(monkeypatch):
    """Return a function that opens a client whose ccxt methods are the given functions."""

    def client_of(kind, url="", withdraws=False, **methods):
        def api(settings):
            urls = {"api": {"private": "https://exchange.invalid/v1"}}
            return SimpleNamespace(settings=settings, has={}, urls=urls, markets=MARKETS, **methods)

        errors = {"BaseError": BaseError, "ExchangeError": ExchangeError}
        ccxt = SimpleNamespace(**errors, **{EXCHANGE_KINDS[kind].client: api})
        monkeypatch.setitem(sys.modules, "ccxt", ccxt)
        return ExchangeClient("it", kind, {"api_key": "k", "secret": "s"}, url, withdraws=withdraws)

    return client_of


@pytest.mark.parametrize(("kind", "markets"), [("binance", "linear"), ("okx", "swap")])
def test_a_url_replaces_the_host_and_only_linear_markets_are_loaded(client_of, kind, markets):
    api = client_of(kind, "http://127.0.0.1:1/").api
    assert api.urls["api"] == {"private": "http://127.0.0.1:1/v1"}
    assert api.settings["options"]["fetchMarkets"] == {"types": [markets]}
    assert api.has == {"fetchCurrencies": False}


@pytest.mark.parametrize("can", [False, True])
async def test_the_permission_to_withdraw_is_read_at_every_exchange(client_of, can):
    wallet = {"Wallet": ["AccountTransfer", "Withdraw"]} if can else {}
    answers = {
        "binance": ("sapiGetAccountApiRestrictions", {"enableWithdrawals": can}),
        "bybit": ("privateGetV5UserQueryApi", {"result": {"permissions": wallet}}),
        "okx": ("privateGetAccountConfig", {"data": [{"perm": "trade" + ",withdraw" * can}]}),
    }
    for kind, (method, answer) in answers.items():
        client = client_of(kind, **{method: lambda answer=answer: answer})
        assert await client.can_withdraw() is can, kind


@pytest.mark.parametrize(
    ("kind", "wallet"),
    [("binance", {"type": "spot", "subType": "spot"}), ("okx", {"type": "funding"})],
)
async def test_the_reserve_is_the_wallet_that_receives_deposits(client_of, kind, wallet):
    client = client_of(kind, fetch_balance=lambda query: {"free": {"USDT": 5 * (query == wallet)}})
    assert await client.funding_wallet() == {"USDT": 5}


@pytest.mark.parametrize(
    ("error", "fault"), [(ExchangeError, ExchangeRefusal), (BaseError, RemoteFault)]
)
async def test_only_a_response_counts_as_a_refusal_and_no_error_shows_the_signature(
    client_of, error, fault
):
    def transfer():
        raise error("POST /transfer?signature=secret")

    with pytest.raises(RemoteFault) as raised:
        await client_of("okx", transfer=transfer).call("transfer")
    assert (type(raised.value), raised.value.detail) == (fault, f"{error.__name__}: POST /transfer")


async def test_bybits_positions_are_read_in_both_settlement_currencies(client_of):
    totals = {
        "totalMarginBalance": 9_000,
        "totalAvailableBalance": 1,
        "totalMaintenanceMargin": 500,
    }
    client = client_of(
        "bybit",
        fetch_positions=lambda *query: [position(symbol=PEPE) if query else position()],
        fetch_balance=lambda: {"info": {"result": {"list": [totals]}}},
    )
    (account,) = await client.accounts()
    assert (account.equity, [holding.underlying for holding in account.holdings]) == (
        9_000,
        ["ETH", "PEPE"],
    )


async def test_an_answer_in_an_unknown_format_is_a_fault_and_never_an_empty_account(client_of):
    client = client_of(
        "binance", fetch_positions=lambda: [{"size": 1}], fetch_balance=lambda: {"info": BALANCE}
    )
    with pytest.raises(RemoteFault, match="unknown format") as raised:
        await client.accounts()
    assert raised.value.reason is Reason.MALFORMED
