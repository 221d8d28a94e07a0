"""A tick file keeps its optional fields, and impossible values are refused."""

import msgpack
import pytest

from keeper.common.errors import LocalError
from keeper.common.units import PPM
from keeper.margin.audit import dump
from keeper.margin.marks import Marks
from keeper.margin.positions import Positions
from tests.support.models.round_margins import (
    DEVNET,
    ETH,
    MARGIN,
    A,
    B,
    C,
    marks,
)


def file_of(valued_at):
    return dump.dump(dump.TickFile(DEVNET, valued_at, Positions()))


def test_a_file_without_the_later_fields_has_the_first_rules():
    raw = file_of(Marks({}, {}, MARGIN, {}))
    tick = dump.load(msgpack.packb(msgpack.unpackb(raw)[:8]))
    assert (tick.marks.counts_ages, tick.ignores_cascade_multiplier) == (True, False)


def test_payable_shares_from_nothing_to_all_are_kept():
    shares = {A: 0, B: 1, C: PPM}
    assert dump.load(file_of(marks().replace(payable=shares))).marks.payable == shares


@pytest.mark.parametrize(
    ("price", "age", "share", "fault"),
    [
        (-1, 0, 0, "below zero"),
        (1, -1, 0, "below zero"),
        (1, 0, -1, "payable share"),
        (1, 0, PPM + 1, "payable share"),
    ],
)
def test_an_impossible_value_is_refused(price, age, share, fault):
    with pytest.raises(LocalError, match=fault):
        dump.load(file_of(Marks({ETH: price}, {}, MARGIN, {A: age}, payable={A: share})))


@pytest.mark.parametrize(
    ("magic", "version"), [("a", 1), ("z", 1), (dump.MAGIC, 0), (dump.MAGIC, 2)]
)
def test_another_format_or_version_is_refused(magic, version):
    _, _, *rest = msgpack.unpackb(file_of(marks()))
    with pytest.raises(LocalError, match=f"version {version} of '{magic}'"):
        dump.load(msgpack.packb([magic, version, *rest]))


def test_a_missing_or_oversized_file_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(dump, "MAX_BYTES", 10)
    (tmp_path / "large").write_bytes(bytes(11))
    for name in ("missing", "large"):
        with pytest.raises(LocalError, match="cannot read the tick"):
            dump.read(tmp_path / name)
