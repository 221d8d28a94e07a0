"""Published price files are read like a clean CSV, and oversized ones are refused by limit."""

import gzip
import json
import lzma

import pyarrow
import pyarrow.feather
import pyarrow.parquet
import pytest

from policies.data import columnar, export, table
from policies.data.series import read
from policies.records.format import RecordError, head_of
from tests.support.policies import price_records
from tests.support.shared_data import shared_path

NAMES = ["timestamp", "open", "high", "low", "close", "volume"]
CANDLES = [
    [1_700_000_040_000, 3000.25, 3001.5, 2990.5, 2991.125, 1.5],
    [1_700_000_100_000, 2991.125, 2995.0, 2950.75, 2960.0, 2.25],
    [1_700_000_160_000, 2960.0, 2970.0, 2900.5, 2910.5, 7.0],
]
OBJECTS = [dict(zip(NAMES, row, strict=True)) for row in CANDLES]
CRASH_DAYS = [
    "binanceus_BTC_USD_2021-05-19.json.xz",
    "binanceus_BTC_USD_2021-10-21.json.xz",
    "binanceus_BTC_USD_2022-06-13.json.xz",
    "coinbase_ETH_USD_2024-04-13.jsonl.xz",
    "coinbase_ETH_USD_2024-08-05.jsonl.xz",
    "coinbase_ETH_USD_2025-10-10.jsonl.xz",
    "kraken_ETH_USD_2025-02-03.jsonl.xz",
    "kraken_ETH_USD_2026-01-31.jsonl.xz",
]


def series_of(folder, content):
    (folder / "it").write_bytes(content if isinstance(content, bytes) else content.encode())
    (series,) = read(folder / "it")
    return series


def as_csv(rows):
    return "\n".join(",".join(map(str, row)) for row in [NAMES, *rows])


def as_lines(rows, end="\n"):
    return "".join(json.dumps(row) + end for row in rows)


def as_arrow(write, columns=None, **options):
    if columns is None:
        columns = {name: [row[name] for row in OBJECTS] for name in NAMES[1:]}
        columns["date"] = pyarrow.array([row[0] for row in CANDLES], pyarrow.timestamp("ms", "UTC"))
    sink = pyarrow.BufferOutputStream()
    write(pyarrow.table(columns), sink, **options)
    return sink.getvalue().to_pybytes()


FORMATS = {
    "lines": as_lines(CANDLES),
    "lines with blank rows and CRLF": "\n" + as_lines(CANDLES, "\r\n\r\n"),
    "lines of objects": as_lines(OBJECTS),
    "compressed lines": lzma.compress(as_lines(CANDLES).encode()),
    "indented list": json.dumps(CANDLES, indent=2),
    "coinbase": json.dumps(
        {
            "candles": [
                {"start": str(row[0] // 1000), **dict(zip(NAMES[1:], row[1:], strict=True))}
                for row in reversed(CANDLES)
            ]
        }
    ),
    "kraken": json.dumps({"error": [], "result": {"XETHZUSD": CANDLES, "last": 1}}, indent=1),
    "feather": as_arrow(pyarrow.feather.write_feather, compression="uncompressed"),
    "feather lz4": as_arrow(pyarrow.feather.write_feather, compression="lz4"),
    "feather zstd": as_arrow(pyarrow.feather.write_feather, compression="zstd"),
    "feather gzip": gzip.compress(as_arrow(pyarrow.feather.write_feather)),
    "parquet": as_arrow(pyarrow.parquet.write_table),
}


@pytest.mark.parametrize("name", FORMATS)
def test_a_published_format_reads_like_a_clean_csv(tmp_path, name):
    clean, series = series_of(tmp_path, as_csv(CANDLES)), series_of(tmp_path, FORMATS[name])
    assert (series.market, series.rows.tolist()) == ("ETH-USD", clean.rows.tolist())


@pytest.mark.slow
@pytest.mark.parametrize("name", CRASH_DAYS)
def test_a_crash_day_reads_like_a_clean_csv(tmp_path, name):
    path = shared_path(f"data/{name}")
    candles = [json.loads(line) for line in lzma.decompress(path.read_bytes()).splitlines()]
    (series,) = read(path)
    assert series.rows.tolist() == series_of(tmp_path, as_csv(candles)).rows.tolist()
    assert (series.market, len(series)) == (f"{name.split('_')[1]}-USD", 1_440)
    assert any("wick" in note for note in series.notes) == ("2021-10-21" in name)


def test_the_wrapper_names_the_market(tmp_path):
    wrapped = {"result": {"symbol": "BTCUSDT", "list": CANDLES}}
    assert series_of(tmp_path, json.dumps(wrapped)).market == "BTC-USD"
    with pytest.raises(ValueError, match="not in dollars"):
        series_of(tmp_path, json.dumps({"result": {"XETHZEUR": CANDLES}}))


def test_an_implausible_wick_is_reported_and_kept(tmp_path):
    spike = [CANDLES[0], [*CANDLES[1][:3], 291.05, *CANDLES[1][4:]], CANDLES[2]]
    series = series_of(tmp_path, as_csv(spike))
    assert "wick at 2023-11-14 22:15 UTC: 291.05 is 90 % below" in series.notes[0]
    assert series.rows[1, 2] == 291_05000000


@pytest.mark.parametrize(
    ("content", "why"),
    [
        (as_lines(CANDLES) + "[1, 2\n", "row 4 is not JSON"),
        (as_lines([*CANDLES, OBJECTS[0]]), "row 4: its rows are of different kinds"),
        (json.dumps({"a": CANDLES, "b": CANDLES}), r"several lists of prices \(a, b\)"),
        (json.dumps({"error": "limit"}), "no list of prices; its keys are 'error'"),
        ("time,price\n" + "," * (2 << 20), "row 2 is longer than 1,048,576 characters"),
        ("time,price\n" + "," * 5_000, "more than 4,096 columns"),
        ("time,price" + "\n" * 7_000_000, "more than 6,000,000 rows"),
        (b"FEA1" + bytes(20), "Feather version 1"),
        (FORMATS["feather"][:-20], "the Feather file cannot be read"),
        ("close,\x1b[2J\n1,2\n", r"among close, \\x1b\[2J"),
    ],
    ids=range(10),
)
def test_a_refusal_names_the_file_and_the_cause(tmp_path, content, why):
    with pytest.raises(ValueError, match=f"it: .*{why}"):
        series_of(tmp_path, content)


@pytest.mark.parametrize("name", ["parquet", "feather zstd"])
@pytest.mark.parametrize(
    ("module", "limit", "why"),
    [(table, "MAX_ROWS", "more than 2 rows"), (columnar, "MAX_DECODED", "decodes to more than")],
)
def test_columnar_files_have_limits(tmp_path, monkeypatch, name, module, limit, why):
    monkeypatch.setattr(module, limit, 2)
    with pytest.raises(ValueError, match=why):
        series_of(tmp_path, FORMATS[name])


@pytest.mark.slow
def test_a_long_repeated_text_in_parquet_is_not_expanded(tmp_path):
    rows = 8_192  # 8 GiB if every row had its own copy
    columns = {
        "time": range(1_700_000_000, 1_700_000_000 + rows),
        "price": [2_000] * rows,
        "note": pyarrow.DictionaryArray.from_arrays([0] * rows, ["x" * (1 << 20)]),
    }
    content = as_arrow(pyarrow.parquet.write_table, columns, store_schema=False)
    assert len(series_of(tmp_path, content)) == rows


def test_too_many_accounts_are_refused_before_they_are_built(tmp_path):
    (tmp_path / "it").write_text(as_csv(CANDLES))
    with pytest.raises(ValueError, match="the limit is 200,000"):
        price_records.convert(tmp_path / "it", tmp_path / "out", 10**9, 1, 10_000)


@pytest.mark.parametrize(
    "head", [b"\xff\xff\xff\xf0{}", b"\0\0\0\2[]", b"\0\1\0\0" + b"[" * 65_536], ids=range(3)
)
def test_a_damaged_record_header_is_refused(tmp_path, head):
    (tmp_path / "it").write_bytes(b"FKRECORD\0\1" + head)
    with pytest.raises(RecordError, match="head is damaged"):
        head_of(tmp_path / "it")


def test_exported_text_is_never_a_formula(tmp_path):
    texts = ["=1+1", "+1", "-1", "@A1", " =1", "\t=1", "a\r=1", "plain"]
    export.save({"=why": texts, "profit": [-5] * len(texts)}, tmp_path / "out.csv")
    assert (tmp_path / "out.csv").read_text().splitlines() == [
        "'=why,profit",
        *(
            f"{text},-5"
            for text in ["'=1+1", "'+1", "'-1", "'@A1", "' =1", r"\t=1", r"a\r=1", "plain"]
        ),
    ]


def test_parquet_whose_metadata_names_an_unknown_column_is_refused(tmp_path):
    # Found by fuzzing. The last mention of the name is the column chunk's path.
    columns = {"time": [1_700_000_000], "close": [2.0], "symbol": ["ETH"]}
    content = as_arrow(pyarrow.parquet.write_table, columns, store_schema=False)
    before, _, after = content.rpartition(b"symbol")
    with pytest.raises(ValueError, match="the Parquet file cannot be read"):
        series_of(tmp_path, before + b"cymbal" + after)
