"""Files of orders read like a clean one, and invented orders have the shape of real ones."""

from itertools import pairwise
from statistics import fmean, median

import pytest

from policies.data import orders
from policies.data.orders import PastOrder
from policies.data.series import ReadOptions

AT_MS = 1_713_000_600_000  # 2024-04-13 09:30
CLEAN = "time,origin,destination,amount,fee\n2024-04-13 09:30,1,8453,1500.5,3\n"
ORDER = PastOrder(AT_MS, 1, 8453, 1_500_500_000, 3_000_000, AT_MS + 3_600_000)


def read(tmp_path, text, encoding="utf-8", **options):
    (path := tmp_path / "orders.csv").write_text(text, encoding=encoding)
    return orders.read(path, **options)


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        (CLEAN, "utf-8-sig"),
        (CLEAN.replace(",", "\t"), "utf-16"),
        (
            "April\n\nZeit;Von;Nach;Betrag;Gebühr\n13.04.2024 09:30;1;8453;1.500,50;3\n;;\n",
            "cp1252",
        ),
        (
            'FEE (USD),Amount (USD),To,From,Time (UTC)\n$3,"$1,500.50",base,Ethereum,1713000600\n'
            "Total,1500.5,,,\n",
            "utf-8",
        ),
        ('[{"time": 1713000600, "from": 1.0, "to": 8453, "amount": 1500.5, "fee": 3}]', "utf-8"),
    ],
)
def test_a_file_reads_like_a_clean_one(tmp_path, text, encoding):
    assert read(tmp_path, text, encoding)[0] == [ORDER]


def test_what_a_file_lacks_is_assumed_and_named(tmp_path):
    found, notes = read(tmp_path, "time,origin,dollars\n1713000700,Moon,20\n1713000600,1,1000\n")
    assert [(one.origin, one.destination, one.fee) for one in found] == [
        (1, 1_000_001, 2_000_000),
        (1_000_001, 1, 40_000),
    ]
    assert " ".join(notes) == (
        "The backtest reads `time` as time, `origin` as origin, `dollars` as amount. The file has"
        " no fees, so each is 0.2 %. The file has no deadlines, so each order expires after an"
        " hour. Policies see moon as chain 1000001. The file has no destinations, so each is the"
        " other origin."
    )


def test_a_given_fee_replaces_those_of_the_file(tmp_path):
    assert read(tmp_path, CLEAN, fee_ppm=100)[0][0].fee == 150_050


@pytest.mark.parametrize(
    ("row", "message"),
    [
        ("soon,1,10,5,1", "the time is not a time"),
        ("1713000600,1,1,5,1", "the origin is also the destination"),
        ("1713000600,1,,5,1", "the destination is empty"),
        ("1713000600,1,10,5000000000000,1", "the amount is not between 0 and"),
        ("1713000600,1,10,5,-1", "the fee is not between 0 and"),
    ],
)
def test_a_bad_row_is_refused_or_left_out_on_request(tmp_path, row, message):
    with pytest.raises(ValueError, match=f"orders.csv: row 3: {message}"):
        read(tmp_path, CLEAN + row)
    found, notes = read(tmp_path, CLEAN + row, how=ReadOptions(skip_bad=True))
    assert found == [ORDER]
    assert message in notes[-1]


def test_files_past_a_limit_are_refused(tmp_path, monkeypatch):
    rows = "".join(f"1713000600,{chain},99,5,1\n" for chain in range(orders.MAX_CHAINS))
    with pytest.raises(ValueError, match="more than 8 chains"):
        read(tmp_path, CLEAN + rows)
    monkeypatch.setattr(orders, "MAX_ORDERS", 3)
    with pytest.raises(ValueError, match="more than 3 orders"):
        read(tmp_path, CLEAN + rows)


def test_invented_orders_have_the_shape_of_the_real_record():
    flow = orders.invent(1, 1_000)
    assert flow[:50] == orders.invent(1, 1_000)[:50] != orders.invent(2, 10)[:50]
    assert len(flow) / 1_000 == pytest.approx(20.6, rel=0.1)
    assert median(one.amount for one in flow) == pytest.approx(2_415 * 10**6, rel=0.15)
    repeated = fmean(one.origin == later.origin for one, later in pairwise(flow))
    assert repeated == pytest.approx(0.66, abs=0.02)


def test_a_column_in_dollars_is_preferred_to_one_in_tokens(tmp_path):
    header = "time,from,to,token,amount,amount_usd,fee,fee_usd\n"
    assert read(tmp_path, header + "1713000600,1,8453,WETH,0.5,1500.5,0.001,3")[0] == [ORDER]


@pytest.mark.parametrize(
    ("columns", "cells", "message"),
    [
        ("token,amount", "WETH,2.5", "row 2: the amount is in WETH"),
        ("input_token,amount", "WETH,2.5", "row 2: the amount is in WETH"),
        ("token,amount,fee,fee_token", "USDC,4000,400,ARB", "row 2: the fee is in ARB"),
        ("token,amount_usd,fee", "ARB,4000,400", "row 2: the fee is in ARB"),
        ("amount,fee (%)", "6000,0.2", "the column 'fee \\(%\\)' is not in dollars"),
        ("amount,fee_bps", "6000,20", "the column 'fee_bps' is not in dollars"),
    ],
)
def test_figures_in_another_unit_are_refused(tmp_path, columns, cells, message):
    with pytest.raises(ValueError, match=message):
        read(tmp_path, f"time,from,to,{columns}\n1713000600,1,10,{cells}\n")


@pytest.mark.parametrize(
    "text",
    [
        "block_timestamp,source_chain,dest,amount,relayer_fee\n1713000600,ethereum,base,1500.5,3",
        "depositBlockTimestamp,originChainId,destinationChainId,inputAmount,outputAmount\n"
        "1713000600,1,8453,1503.5,1500.5",
        "dst_timestamp,orig_timestamp,orig_chain_id,dst_chain_id,dst_token,amount,value_usd,fee_usd\n"
        "1713009999,1713000600,1,8453,0xc02a,1915131000000000000,1500.5,3",
    ],
)
def test_common_exports_read_like_a_clean_file(tmp_path, text):
    assert read(tmp_path, text)[0] == [ORDER]


@pytest.mark.parametrize(
    ("old", "new", "role"),
    [("destination", "exit", "destination"), ("fee", "lp_cost", "fee"), ("amount", "n", "amount")],
)
def test_no_value_is_assumed_while_an_unread_column_may_hold_it(tmp_path, old, new, role):
    with pytest.raises(ValueError, match=f"`{new}`.*--column {role}=NAME"):
        read(tmp_path, CLEAN.replace(old, new))
    how = ReadOptions(columns=(f"{role}={new}",))
    found, notes = read(tmp_path, CLEAN.replace(old, new), how=how)
    assert found == [ORDER]
    assert f"`{new}` as {role}" in notes[0]


def test_a_user_can_say_that_no_column_has_a_role(tmp_path):
    found, notes = read(tmp_path, CLEAN, how=ReadOptions(columns=("fee=none",)))
    assert found[0].fee == 3_001_000
    assert "It ignores `fee`" in notes[0]
    with pytest.raises(ValueError, match="ROLE=COLUMN"):
        read(tmp_path, CLEAN, how=ReadOptions(columns=("price=fee",)))


@pytest.mark.parametrize(
    ("columns", "cells", "cause"),
    [
        ("input_amount,output_amount,input_symbol,output_symbol", "9,8,USDC,WETH", "is in WETH"),
        ("input_amount,output_amount,input_token,output_token", "9,8,WETH,USDC", "is in WETH"),
        ("amount,fee,ticker", "1,0.004,WETH", "is in WETH"),
        ("input_amount,output_amount", "1016,0.34", "over twice the amount"),
        ("input_amount,output_amount,fee", "1016,0.34,2", "over twice the amount"),
        ("input_amount,output_amount,input_symbol,output_token", "10,9,USDC,ARB", "is in ARB"),
    ],
)
def test_an_amount_in_another_token_is_never_taken_for_dollars(tmp_path, columns, cells, cause):
    file = tmp_path / "orders.csv"
    file.write_text(f"time,origin,destination,{columns}\n2024-08-03,base,arbitrum,{cells}\n")
    with pytest.raises(ValueError, match=cause):
        orders.read(file)
