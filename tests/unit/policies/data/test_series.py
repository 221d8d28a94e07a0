"""Price files as people save them are read like the clean one, or refused with the row and why."""

import bz2
import gzip
import json
import lzma
import zipfile
from pathlib import Path

import pytest

from keeper.common.errors import ConfigError
from keeper.devnet.feeds import read_series
from policies.data import table_reader
from policies.data.convert import merge_by_market, notes_of, path_of, ticks_of, write
from policies.data.initial_state import ETH, PRICE_UNIT, USDC
from policies.data.series import ReadOptions, Series, read
from policies.records.format import RecordedMarket, RecordReader, StartingBook
from tests.support.policies import price_records
from tests.support.shared_data import shared_path

CLEAN = """date,unix,low,high,open,close
2023-11-14 22:13:20,1700000000,2990.5,3000.25,3000.25,2990.5
2023-11-14 22:14:20,1700000060,2950.75,2990.5,2990.5,2950.75
2023-11-14 22:15:20,1700000120,2800.5,2950.75,2950.75,2800.5
"""
ROWS = [
    [1_700_000_000_000, 3_000_25000000, 2_990_50000000, 3_000_25000000, 2_990_50000000],
    [1_700_000_060_000, 2_990_50000000, 2_950_75000000, 2_990_50000000, 2_950_75000000],
    [1_700_000_120_000, 2_950_75000000, 2_800_50000000, 2_950_75000000, 2_800_50000000],
]


def rows_of(folder: Path, text: str | bytes, how: ReadOptions | None = None) -> list[list[int]]:
    (folder / "it").write_bytes(text if isinstance(text, bytes) else text.encode())
    return only(folder / "it", how).rows.tolist()


def only(path: Path, how: ReadOptions | None = None) -> Series:
    (series,) = read(path, how or ReadOptions())
    return series


def backwards(text: str) -> str:
    head, *rows = text.splitlines()
    return "\n".join([head, *reversed(rows)])


@pytest.mark.parametrize(
    "text",
    [
        CLEAN,
        "\ufeff" + CLEAN,
        CLEAN.encode("utf-16"),
        CLEAN.replace("\n", "\r\n").encode("cp1252"),
        CLEAN.replace("\n", "\r"),
        CLEAN.replace(",", "\t"),
        CLEAN.replace(",", ";").replace(".", ","),
        CLEAN.replace(",", ", ").replace("low", "Low "),
        CLEAN.upper(),
        "Kurse der Börse;;;\n\nStand: heute\n".encode("cp1252") + CLEAN.replace(",", ";").encode(),
        CLEAN + "\n ,,,,,\n",
        CLEAN + "Total,5100000180,1,1,1,1\n",
        CLEAN + CLEAN.partition("\n")[2],
        backwards(CLEAN),
        CLEAN.replace("00,", "00000,").replace("60,", "60000,").replace("120,", "120000,"),
        CLEAN.replace(",", ";").replace("1700000", "1.700.000."),
        gzip.compress(CLEAN.encode()),
        lzma.compress(CLEAN.encode()),
        bz2.compress(CLEAN.encode()),
    ],
    ids=range(19),
)
def test_every_spelling_reads_like_the_clean_file(tmp_path: Path, text: str | bytes) -> None:
    assert rows_of(tmp_path, text) == ROWS


def test_an_archive_of_one_file_is_read(tmp_path: Path) -> None:
    with zipfile.ZipFile(tmp_path / "it", "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("ETH.csv", CLEAN)
    assert only(tmp_path / "it").rows.tolist() == ROWS
    with zipfile.ZipFile(tmp_path / "it", "a") as archive:
        archive.writestr("BTC.csv", CLEAN)
    with pytest.raises(ValueError, match="an archive of 2 files"):
        read(tmp_path / "it")


def test_parquet_without_prices_is_refused(tmp_path: Path) -> None:
    arrow = pytest.importorskip("pyarrow", reason="the extra `data` is not installed")
    parquet = pytest.importorskip("pyarrow.parquet")
    parquet.write_table(arrow.table({"time": [1_700_000_000], "volume": [3]}), tmp_path / "it")
    with pytest.raises(ValueError, match="no column of prices among time, volume"):
        read(tmp_path / "it")


def test_parquet_is_read(tmp_path: Path) -> None:
    arrow = pytest.importorskip("pyarrow", reason="the extra `data` is not installed")
    parquet = pytest.importorskip("pyarrow.parquet")
    head, *rows = (line.split(",") for line in CLEAN.splitlines())
    cells = dict(zip(head, zip(*rows, strict=True), strict=True))
    columns = {name: [float(cell) for cell in cells[name]] for name in head if name != "date"}
    parquet.write_table(arrow.table(columns), tmp_path / "it")
    assert only(tmp_path / "it").rows.tolist() == ROWS


KLINES = [[1700000000000, "3000.25", 3000.25, 2990.5, 2990.5, 7, None],
          [1700000060000, "2990.5", 2990.5, 2950.75, 2950.75, 7, None]]  # fmt: skip
NAMES = ("time", "open", "high", "low", "close")


@pytest.mark.parametrize(
    "text",
    [
        json.dumps(KLINES),
        json.dumps([dict(zip(NAMES, row, strict=False)) for row in KLINES], indent=1),
        "1700000000000,3000.25,3000.25,2990.5,2990.5,7\n1700000060000,2990.5,2990.5,2950.75,2950.75,7",
        "1700000000,2990.5,3000.25,3000.25,2990.5,7\n1700000060,2950.75,2990.5,2990.5,2950.75,7",
        "Date,Time,Open,High,Low,Close\n14.11.2023,22:13:20,3000.25,3000.25,2990.5,2990.5\n"
        "14.11.2023,22:14:20,2990.5,2990.5,2950.75,2950.75",
        'Date,Open,High,Low,Close\n"Nov 14, 2023 10:13:20 PM","$3,000.25","$3,000.25","$2,990.50",'
        '"$2,990.50"\n"Nov 14, 2023 10:14:20 PM",2990.5,2990.5,2950.75,2950.75',
        "unix,date,time,open,high,low,close\n1700000000,14.11.2023,23:13:20,3000.25,3000.25,2990.5,"
        "2990.5\n1700000060,14.11.2023,23:14:20,2990.5,2990.5,2950.75,2950.75",
    ],
    ids=[
        "an api's lists",
        "its objects",
        "binance",
        "coinbase",
        "two columns of time",
        "english",
        "a local time beside the true one",
    ],
)
def test_export_formats_of_exchanges_are_recognised(tmp_path: Path, text: str) -> None:
    assert rows_of(tmp_path, text) == ROWS[:2]


def test_a_row_with_a_single_price_opens_at_the_previous_close(tmp_path: Path) -> None:
    text = "timestamp,indexPrice\n31.12.2023 23:00,7\n01.01.2024 00:00,9\n01.01.2024 00:00,8\n"
    dollars = [[price // PRICE_UNIT for price in row[1:]] for row in rows_of(tmp_path, text)]
    assert dollars == [[7, 7, 7, 7], [7, 7, 9, 8]]


def test_other_cells_do_not_decide_the_number_or_date_format(tmp_path: Path) -> None:
    text = "Datum;Kurs\n;k.A.\n03.04.2024;1.234,5\n"
    assert rows_of(tmp_path, text, ReadOptions(skip_bad=True))[0][1] == 1_234_50000000
    text = "Date,Price\nday,USD\n03/04/2024,42\n17/04/2024,43\n"
    rows = rows_of(tmp_path, text, ReadOptions(skip_bad=True))
    assert [(row[0] - rows[0][0]) // 86_400_000 for row in rows] == [0, 14]


def test_a_pools_ticks_are_read_whichever_coin_is_its_first(tmp_path: Path) -> None:
    names = "timestamp,openTick,lowestTick,highestTick,closeTick\n"
    ((_, *usdc_first),) = rows_of(tmp_path, names + "2023-08-17,201000,200900,201100,200950\n")
    ((_, *coin_first),) = rows_of(tmp_path, names + "2023-08-17,-201000,-201100,-200900,-200950\n")
    assert usdc_first == coin_first
    assert [price // PRICE_UNIT for price in usdc_first] == [1866, 1848, 1885, 1876]


def test_trades_listed_newest_first_close_with_the_latest(tmp_path: Path) -> None:
    text = "time,price\n1700000002,5\n1700000001,4\n1700000001,3\n1700000000,2\n"
    assert [row[4] // PRICE_UNIT for row in rows_of(tmp_path, text)] == [2, 4, 5]


def test_spellings_of_a_market_name_are_normalised(tmp_path: Path) -> None:
    text = "snapped_at,btc-usd,WETH/USDC,volume_usd\n2023-08-17 00:00:00 UTC,9,8,7\n"
    (tmp_path / "it").write_text(text)
    assert [series.market for series in read(tmp_path / "it")] == ["BTC-USD", "ETH-USD"]
    text = "time,price,symbol\n1700000000,3,PEPE\n"
    (tmp_path / "it").write_text(text)
    with pytest.raises(ValueError, match=r"row 2: 'PEPE' names no market.*name it with --market"):
        read(tmp_path / "it")
    assert only(tmp_path / "it", ReadOptions(market="PEPE-USD")).market == "PEPE-USD"
    (tmp_path / "ETHEUR_60.csv").write_text("time,price\n1700000000,3\n")
    with pytest.raises(ValueError, match="named after ETHEUR, which is not in dollars"):
        read(tmp_path / "ETHEUR_60.csv")
    assert only(tmp_path / "ETHEUR_60.csv", ReadOptions(market="ETH")).market == "ETH-USD"


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (CLEAN.replace(",2950.75\n", ",\n", 1), "row 3: close is empty"),
        (CLEAN.replace(",2950.75\n", ",n/a\n", 1), "row 3: close is not a number: 'n/a'"),
        (CLEAN.replace(",2950.75\n", ",0\n", 1), "row 3: close is 0; a price must be above 0"),
        (CLEAN.replace(",2950.75\n", ",-5\n", 1), "row 3: close is -5"),
        (CLEAN.replace(",2950.75\n", ",Infinity\n", 1), "row 3: close is not a number"),
        (CLEAN.replace("1700000060", "11900001260"), "row 3: its time is not a time in or after"),
        (CLEAN.replace("2990.5\n", "2,990.5\n", 1), "row 2: 7 cells, but the header has 6"),
        ("Date,Price\n01/02/2024,42\n02/02/2024,42\n", "row 2: .* may begin with the day or the"),
        ("Date;Price\n2024-01-01;2,990\n2024-01-02;2,991\n", "row 2: .* thousands or a fraction"),
        ("a,b\n1,2\n", "row 1 has no columns of prices: 'a,b'"),
        ("close,volume\n1,2\n", "no column of times among close, volume"),
        ("", "the file is empty"),
        ("[[]]", "name no columns of prices"),
        ("[[1], {}]", "rows are of different kinds"),
        ("time,close\n", "no row has a price"),
        (CLEAN + "2023-11-14,1700000120,1,1,1,1\n", "two rows of 2023-11-14 22:15:20 UTC close at"),
        (b"PAR1" + bytes(20), "parquet|Parquet"),
        (gzip.compress(CLEAN.encode())[:60], "the archive is damaged"),
        ("time,price,symbol\n1700000000,3,ETH\n1700000060,3\n", "row 3: names no market"),
        ("Date;Price\n2024-01-01;€2.990,50\n", "row 2: Price is not in dollars: '€2.990,50'"),
        ("Date,Price\n17.08.2023 21:45 CEST,3\n", "row 2: its time has a zone by name, CEST"),
        ("time,BTC-USD,BTC/USDT\n1700000000,3,4\n", "BTC-USD and BTC/USDT are one market"),
        (
            "time,openTick,closeTick\n1700000000,800000,800000\n",
            "row 2: closeTick is 800000, which",
        ),
        ('{"prices":[' + "[1700000000000,3]," * 9_000 + "]}", "line 1 has a trailing comma"),
    ],
    ids=range(24),
)
def test_an_invalid_series_is_refused_with_its_location(
    tmp_path: Path, text: str | bytes, why: str
) -> None:
    with pytest.raises(ValueError, match=why):
        rows_of(tmp_path, text)


def test_an_archive_with_a_password_is_refused(tmp_path: Path) -> None:
    with zipfile.ZipFile(tmp_path / "it", "w") as archive:
        archive.writestr("ETH.csv", CLEAN)
    raw = bytearray((tmp_path / "it").read_bytes())
    raw[6] |= 1
    raw[raw.index(b"PK\x01\x02") + 8] |= 1
    with pytest.raises(ValueError, match=r"cannot be unpacked: .*password"):
        rows_of(tmp_path, bytes(raw))


def test_options_resolve_the_ambiguities_that_errors_name(tmp_path: Path) -> None:
    dates = "Date,Price\n01/02/2024,42\n02/02/2024,42\n"
    apart = [
        rows_of(tmp_path, dates, ReadOptions(dates=order)) for order in ("day-first", "month-first")
    ]
    assert [(rows[1][0] - rows[0][0]) // 86_400_000 for rows in apart] == [1, 31]
    text = "Date;Price\n2024-01-01;2,990\n2024-01-02;2,991\n"
    assert rows_of(tmp_path, text, ReadOptions(decimal="comma"))[0][1] == 2_99000000
    assert rows_of(tmp_path, text, ReadOptions(decimal="point"))[0][1] == 2_990_00000000
    holed = CLEAN.replace(",2950.75\n", ",\n", 1)
    assert rows_of(tmp_path, holed, ReadOptions(skip_bad=True)) == [ROWS[0], ROWS[2]]


def test_several_markets_of_one_file_or_many_tick_together(tmp_path: Path) -> None:
    lines = [f"{1_700_000_000 + 60 * n},{40_000 + n},{2_000 + n}" for n in range(4)]
    (tmp_path / "it").write_text("time,BTC/USDT,ETH-USD\n" + "\n".join(lines))
    merged = merge_by_market(read(tmp_path / "it"))
    assert [series.market for series in merged] == ["BTC-USD", "ETH-USD"]
    ticks = list(ticks_of(merged, 30_000))
    assert len(ticks) == 8
    assert ticks[-1].prices[1:] == ((ETH, 2_002_50000000), (USDC, PRICE_UNIT))
    assert write(merged, tmp_path / "out", 50, 1, 30_000, "two") == 8
    book, first, *_ = RecordReader(tmp_path / "out")
    assert isinstance(book, StartingBook)
    assert isinstance(first, RecordedMarket)
    assert {leg.market for leg in book.view.tasks} == {market for market, _ in first.prices}
    assert only(tmp_path / "it", ReadOptions(market="ETH")).market == "ETH-USD"
    with pytest.raises(
        ValueError, match="has no prices for SOL-USD; its markets: BTC-USD, ETH-USD"
    ):
        read(tmp_path / "it", ReadOptions(market="SOL"))


def test_a_gap_is_cut_out_and_reported(tmp_path: Path) -> None:
    (tmp_path / "it").write_text(CLEAN + "-,1700864000,1,1,1,1\n-,1700864060,1,1,1,1\n" * 1)
    merged = merge_by_market(read(tmp_path / "it"))
    assert len(list(path_of(merged[0], 10_000))) == 5 * 6
    assert "1 gaps cut out, the longest from 2023-11-14 22:15" in notes_of(merged)[1]


def test_the_columns_that_were_read_are_named_and_a_user_can_choose_others(tmp_path: Path) -> None:
    path = tmp_path / "eth.csv"
    path.write_text("time,value,px\n1700000000,7,2000\n1700000060,8,2001\n")
    assert "`time` as time, `value` as price" in notes_of(read(path))[0]
    (series,) = read(path, ReadOptions(columns=("price=px",)))
    assert (series.rows[-1, 4], series.columns) == (2_001 * 10**8, "`time` as time, `px` as price")
    with pytest.raises(ValueError, match="no column 'last'"):
        read(path, ReadOptions(columns=("close=last",)))


def test_a_gap_in_one_market_is_removed_from_all_markets(tmp_path: Path) -> None:
    def priced(name: str, minutes: list[int]) -> Path:
        rows = "\n".join(f"{1_700_000_000 + 60 * at},{1_000 + at}" for at in minutes)
        (tmp_path / name).write_text(f"time,price\n{rows}\n")
        return tmp_path / name

    eth, btc = priced("eth", [*range(60)]), priced("btc", [*range(10), *range(50, 60)])
    both = merge_by_market([only(eth), only(btc)])
    ticks = [(tick.at_ms - 1_700_000_000_000) // 60_000 for tick in ticks_of(both, 60_000)]
    assert ticks == [*range(10), *range(50, 60)]
    never = merge_by_market([only(btc), only(priced("eth", [*range(20, 40)]))])
    with pytest.raises(ValueError, match="no time at which all markets have prices"):
        write(never, tmp_path / "out", 5, 1, 60_000, "never")


def test_conversion_refuses_too_many_ticks_and_overwriting_other_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    series = tmp_path / "series.csv"
    series.write_text(CLEAN)
    with pytest.raises(ValueError, match="would be overwritten"):
        price_records.convert(series, series, 5, 1, 1_000)
    assert series.read_text() == CLEAN
    series.write_text("date,close\n2001-01-01,1\n2031-01-01,1\n")
    with pytest.raises(ValueError, match=r"1,893,369,600 ticks.*a step of at least 95 s"):
        price_records.convert(series, tmp_path / "out", 5, 1, 1_000)
    assert not (tmp_path / "out").exists()
    monkeypatch.setattr(table_reader, "MAX_BYTES", 1 << 20)
    for text in (bytes(2 << 20), gzip.compress(bytes(2 << 20))):
        with pytest.raises(ValueError, match="more than 1 MiB"):
            rows_of(tmp_path, text)


def test_the_devnets_prices_come_from_the_same_reader(tmp_path: Path) -> None:
    (tmp_path / "it").write_text("price\n$3\n$4\n")
    assert read_series(tmp_path / "it") == [3 * PRICE_UNIT, 4 * PRICE_UNIT]
    (tmp_path / "it").write_text("price\n3\n\n-4\n")
    with pytest.raises(ConfigError, match="row 4: price is -4"):
        read_series(tmp_path / "it")


@pytest.mark.slow
def test_the_published_series_read_as_they_are() -> None:
    series = shared_path("data/btc_coinbase_1h_2024.csv.xz")
    assert (only(series).market, len(only(series))) == ("BTC-USD", 6_115)


YFINANCE = """Price,Close,High,Low,Open,Volume
Ticker,BTC-USD,BTC-USD,BTC-USD,BTC-USD,BTC-USD
Date,,,,,
2024-01-01,44167.33,44175.44,42214.98,42280.23,18426978443
2024-01-02,44957.97,45899.71,44176.95,44187.14,39335274536
"""


def test_names_on_three_lines_are_read(tmp_path: Path) -> None:
    (tmp_path / "prices.csv").write_text(YFINANCE)
    series = only(tmp_path / "prices.csv")
    assert series.market == "BTC-USD"
    first = (4228023000000, 4221498000000, 4417544000000, 4416733000000)
    assert series.rows.tolist()[0] == [1_704_067_200_000, *first]
    several = YFINANCE.replace("BTC-USD,BTC-USD,BTC-USD,BTC-USD,BTC-USD", "BTC-USD,ETH-USD,X,X,X")
    (tmp_path / "prices.csv").write_text(several.replace("Close,High", "Close,Close"))
    assert [market_series.market for market_series in read(tmp_path / "prices.csv")] == [
        "BTC-USD",
        "ETH-USD",
    ]


@pytest.mark.parametrize("title", ["BTC-USD", "BTC/USDT,,,,,", "Daily prices of BTC-USD (close)"])
def test_a_title_names_the_market(tmp_path: Path, title: str) -> None:
    (tmp_path / "prices.csv").write_text(f"{title}\n\n{CLEAN}")
    series = only(tmp_path / "prices.csv")
    assert (series.market, series.rows.tolist()) == ("BTC-USD", ROWS)
    with pytest.raises(ValueError, match="not in dollars"):
        rows_of(tmp_path, f"BTC-EUR\n{CLEAN}")


def test_falling_prices_give_a_monotone_path(tmp_path: Path) -> None:
    falling = "time,price\n" + "".join(f"{1_700_000_000 + n * 60},{3000 - n}\n" for n in range(9))
    (tmp_path / "it").write_text(falling)
    prices = [price for _, price in path_of(only(tmp_path / "it"), 10_000)]
    assert prices == sorted(prices, reverse=True)
    assert len(set(prices)) > 9
