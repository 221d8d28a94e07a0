"""Files of accounts are read in the usual formats, and keep their health in a backtest."""

import json
import lzma
from pathlib import Path

import msgspec
import pytest

from keeper.common.units import symbol
from policies.api import COLLATERAL, DEBT, PERP, Act, legs_of
from policies.backtest.simulators.market import MarketSimulator
from policies.backtest.trial import Settings, load_with_settings
from policies.closer import Closer
from policies.data import convert
from policies.data.accounts import read_accounts, view_with_accounts
from policies.data.initial_state import ETH, PRICE_UNIT, USDC, generate_view, name_of, reopened
from policies.data.series import ReadOptions
from policies.data.sources import as_record, notes_in
from policies.records.format import ACCOUNTS_SOURCE_KEY, RecordWriter, Viewed, head_of

CLEAN = """account,asset,kind,amount,entry price
alice,ETH-USD,long,1234.5,1950.25
alice,USDC,collateral,6000,
bob,WETH,supplied,30,
bob,USDC,borrowed,45000.5,
"""
COIN = 10**18
HELD = [
    ("alice", ETH, PERP, 12345 * COIN // 10, -2_407_583_625_000),
    ("alice", USDC, COLLATERAL, 6_000_000_000, None),
    ("bob", ETH, COLLATERAL, 30 * COIN, None),
    ("bob", USDC, DEBT, 45_000_500_000, None),
]
NESTED = {
    "accounts": [
        {
            "name": "alice",
            "positions": [
                {
                    "symbol": "ETH/USDT:USDT",
                    "side": "long",
                    "contracts": 1234.5,
                    "entryPrice": 1950.25,
                    "isolatedMargin": "6000",
                }
            ],
        },
        {"name": "bob", "collateral": {"WETH": 30}, "debts": [{"token": "DAI", "qty": 45000.5}]},
    ]
}
BY_NAME = {
    "alice": [
        {"market": "eth-perp", "size": 1234.5, "entry": 1950.25, "kind": None},
        {"asset": "USD", "size": 6000, "kind": "Cash"},
    ],
    "bob": [{"collateral asset": "ETH", "collateral": 0, "collateral amount": "30",
             "debt asset": "USDT", "debt amount": "45,000.50"}],
}  # fmt: skip


def held_in(path: Path) -> list[tuple[object, ...]]:
    return [
        (name_of(x.account), x.market, x.kind, x.size, x.quote)
        for x in read_accounts(path).holdings
    ]


@pytest.mark.parametrize(
    "text",
    [
        CLEAN,
        "\ufeff" + CLEAN.upper().replace("ALICE", "alice").replace("BOB", "bob"),
        CLEAN.encode("utf-16"),
        CLEAN.replace(",", ";").replace(".", ","),
        "My accounts\n\n" + CLEAN.replace("45000.5", '"45,000.50"') + "Total,,,52264,\n,,,,\n",
        CLEAN.replace("long,1234.5", "short,-1234.5").replace("short,-", "long,-"),
        lzma.compress(CLEAN.encode()),
        json.dumps(NESTED),
        json.dumps(BY_NAME, indent=1),
    ],
    ids=range(9),
)
def test_every_spelling_reads_like_the_clean_file(tmp_path: Path, text: str | bytes) -> None:
    (tmp_path / "it").write_bytes(text if isinstance(text, bytes) else text.encode())
    assert held_in(tmp_path / "it") == HELD


def test_a_negative_amount_may_have_a_thousands_separator(tmp_path: Path) -> None:
    text = 'account,asset,kind,amount,entry price\nalice,ETH,perp,"-1,234",1950.25\n'
    (tmp_path / "it").write_text(text)
    assert held_in(tmp_path / "it") == [("alice", ETH, PERP, -1_234 * COIN, 2_406_608_500_000)]


@pytest.mark.slow
def test_the_decimal_mark_that_is_named_holds_for_accounts_too(tmp_path: Path) -> None:
    (tmp_path / "it.csv").write_text("asset;kind;amount\nETH;deposit;1,500\n")
    for decimal, size in (("comma", 15 * COIN // 10), ("point", 1_500 * COIN)):
        with as_record(
            "sample", ReadOptions(decimal=decimal), accounts=tmp_path / "it.csv"
        ) as converted:
            (account,) = load_with_settings(converted, Settings())[0].accounts
        assert [leg.size for leg in legs_of(account)] == [size]


def test_values_beyond_the_backtests_limit_are_refused(tmp_path: Path) -> None:
    text = "asset,kind,amount\nETH,deposit,30\nUSDC,debt,45000000000\n"
    (tmp_path / "it.csv").write_text(text)
    own = read_accounts(tmp_path / "it.csv")
    with pytest.raises(ValueError, match=r"has USDC worth more than .* smallest unit"):
        view_with_accounts(own, {ETH: 2_000 * PRICE_UNIT}, 0, 1)


def test_an_account_of_a_record_waits_for_all_its_prices(tmp_path: Path) -> None:
    full_view = MarketSimulator(generate_view(4_000 * PRICE_UNIT, 0, 50, 1)).tick(
        1, ((ETH, 3_700 * PRICE_UNIT),)
    )
    part = msgspec.structs.replace(
        full_view, prices=tuple(price for price in full_view.prices if price.market == ETH)
    )
    for name, views in (("late", (part, full_view)), ("whole", (full_view,))):
        with RecordWriter(tmp_path / name) as record:
            for view in views:
                record.append(Viewed(view))
    assert held_in(tmp_path / "late") == held_in(tmp_path / "whole")


def test_account_names_are_unicode_normalised(tmp_path: Path) -> None:
    rows = "zoe\u0301,ETH,deposit,30\nzo\u00e9,USDC,debt,40000\n"
    (tmp_path / "it").write_text("account,asset,kind,amount\n" + rows)
    assert [name for name, *_ in held_in(tmp_path / "it")] == ["zo\u00e9"] * 2


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "the file is empty"),
        ("{}", "no columns of assets and amounts"),
        ('{"a": [1]}', "expected a holding, found '1'"),
        ('[{"asset": "ETH"', "cannot be read as JSON"),
        ("asset,amount\nETH,3\n", "row 2: is it a perp, collateral or debt"),
        ("asset,kind,amount\nETH,staked,3\n", "'staked' is neither perp, collateral nor debt"),
        ("asset,kind,amount\nETH,debt,many\n", "row 2: its amount is not a number: 'many'"),
        ("asset,kind,amount\nETH,deposit,30000000000000000000\n", "smallest unit"),
        ("asset;kind;amount\nETH;debt;1,500\n", "may be thousands or a fraction"),
        ("asset,kind,amount\nETH,debt,0\n", "holds no account"),
        ("time,price\n2024-01-01,3\n", "row 1 has no columns of assets and amounts"),
    ],
)
def test_invalid_holdings_are_refused_with_their_location(
    tmp_path: Path, text: str, why: str
) -> None:
    (tmp_path / "it").write_text(text)
    with pytest.raises(ValueError, match=why):
        read_accounts(tmp_path / "it")


def test_holdings_with_prices_keep_their_value(tmp_path: Path) -> None:
    text = "asset,kind,amount,price\nETH,deposit,10,3000\nUSDC,debt,15000,1\nBTC,deposit,1,60000\n"
    (tmp_path / "me.csv").write_text(text.rpartition("BTC")[0])
    start, notes = view_with_accounts(
        read_accounts(tmp_path / "me.csv"), {ETH: 2_000 * PRICE_UNIT}, 0, 1
    )
    (account,) = start.accounts
    assert [leg.size for leg in legs_of(account)] == [10 * COIN * 3 // 2, 15_000 * 10**6]
    assert notes == [
        "me.csv: read with `asset` as asset, `amount` as amount, `kind` as kind, `price` as mark;"
        " without a column `account`, it is one account"
    ]
    assert MarketSimulator(start).margin(MarketSimulator(start).accounts[0]).worth == 15_000 * 10**6

    (tmp_path / "me.csv").write_text(text)
    with pytest.raises(ValueError, match="every account holds BTC-USD, of which there are no"):
        view_with_accounts(read_accounts(tmp_path / "me.csv"), {ETH: 2_000 * PRICE_UNIT}, 0, 1)


def test_a_loan_of_a_coin_is_closed_when_the_coin_rises(tmp_path: Path) -> None:
    (tmp_path / "it.csv").write_text("asset,kind,amount\nUSDC,deposit,50000\nETH,debt,20\n")
    start, _ = view_with_accounts(
        read_accounts(tmp_path / "it.csv"), {ETH: 2_000 * PRICE_UNIT}, 0, 1
    )
    env = MarketSimulator(start)
    assert not env.tick(1, ((ETH, 2_050 * PRICE_UNIT),)).tasks
    view = env.tick(2, ((ETH, 2_100 * PRICE_UNIT),))
    (task,), (act,) = view.tasks, Closer().decide(view, b"")[0]
    assert isinstance(act, Act)
    settled = env.settle(task, int(act.size))
    assert settled is not None
    assert settled.profit == act.profit > 0


def test_a_nodes_record_gives_its_accounts_and_a_backtest_begins_with_them(
    tmp_path: Path,
) -> None:
    seen = MarketSimulator(generate_view(4_000 * PRICE_UNIT, 0, 50, 1)).tick(
        1, ((ETH, 3_700 * PRICE_UNIT),)
    )
    with RecordWriter(tmp_path / "node.fkrec", {"keeper": "00"}) as record:
        record.append(Viewed(seen))
        record.append(Viewed(msgspec.structs.replace(seen, view=9, prices=())))
    with as_record("sample", accounts=tmp_path / "node.fkrec") as converted:
        assert head_of(converted)[ACCOUNTS_SOURCE_KEY] == "node.fkrec"
        assert any("liquidatable at the first price" in note for note in notes_in(converted))
        start, market = load_with_settings(converted, Settings())
        price = next(market).prices[0][1]
        first = MarketSimulator(start).tick(1, ())
        now, then = ({x.account: x.health_ppm for x in view.accounts} for view in (first, seen))
        assert now.keys() == then.keys()
        assert all(abs(now[name] - then[name]) < 5 for name in now)
        # A part that begins later has the same accounts, as healthy as they began.
        later, _ = load_with_settings(converted, Settings(first=4_400))
        assert {x.account for x in later.accounts} == now.keys()
        assert later == reopened(start, dict(later_prices(later)), later.now_ms)
        assert price != dict(later_prices(later))[ETH]


def later_prices(view: object) -> list[tuple[bytes, int]]:
    return [(price.market, price.price) for price in view.prices]  # type: ignore[attr-defined]


def test_an_account_is_shown_as_it_was_written(tmp_path: Path) -> None:
    address = "0x" + "ab" * 20
    long = "a name of more than thirty-two letters"
    rows = "".join(f"{name},ETH,debt,1\n" for name in (address, "Zoë", long))
    (tmp_path / "it.csv").write_text(f"wallet,coin,type,balance\n{rows}")
    shown = [name_of(holding.account) for holding in read_accounts(tmp_path / "it.csv").holdings]
    assert shown[:2] == [address, "Zoë"]
    assert shown[2].startswith("a name of more than thi~")
    assert name_of(symbol("x")) == "x"


def test_more_accounts_than_a_record_holds_are_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(convert, "MAX_BODY", 100_000)
    with as_record("sample", accounts=300):
        pass
    with (
        pytest.raises(ValueError, match="400 accounts are too many"),
        as_record("sample", accounts=400),
    ):
        pass


def test_a_row_that_is_left_out_as_a_total_is_reported(tmp_path: Path) -> None:
    (tmp_path / "it.csv").write_text(CLEAN + "mean,USDC,collateral,5,\n")
    holdings = read_accounts(tmp_path / "it.csv")
    _, notes = view_with_accounts(holdings, {ETH: 2_000 * PRICE_UNIT}, 0, 1)
    assert "it.csv: left out as totals: row 6" in notes


@pytest.mark.parametrize(
    "text",
    [
        "account,asset,kind,amount\na,ETH,collateral,1\na,USDC,debt,\nb,USDC,debt,0\n",
        "account,collateral asset,collateral amount,debt asset,debt amount\n"
        "a,ETH,1,,\nb,ETH,1,USDC,\n",
    ],
)
def test_a_holding_without_an_amount_gets_a_note(tmp_path: Path, text: str) -> None:
    path = tmp_path / "mine.csv"
    path.write_text(text)
    _, notes = view_with_accounts(read_accounts(path), {ETH: 2_000 * PRICE_UNIT}, 0, 1)
    assert notes[1:] == [
        "mine.csv: left out, as its amount or asset is empty: the holding in row 3"
    ]


def test_a_user_names_the_columns_of_accounts(tmp_path: Path) -> None:
    (path := tmp_path / "it.csv").write_text(
        "who,asset,kind,amount,net\na,ETH,deposit,9,1\nb,ETH,deposit,9,2"
    )
    how = ReadOptions(columns=("account=Who", "amount=net", "close=px"))
    assert [(name_of(one.account), one.size) for one in read_accounts(path, how).holdings] == [
        ("a", COIN),
        ("b", 2 * COIN),
    ]
