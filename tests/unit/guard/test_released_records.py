"""The records that each release stored in `guard.db`, as today's types decode them.

A field that a record lacks gets its default, which then applies to every user who upgrades. Before
you add a row to `ADDED`, check that its value means what the earlier release did.
"""

import lzma
import sqlite3
from contextlib import closing
from dataclasses import is_dataclass

import msgspec
import pytest

from keeper.guard.known_loan import KnownLoan
from keeper.guard.margin.groups import HedgeGroup
from keeper.guard.orders.typed_data import dumps, loads
from keeper.guard.rescue import GuardedAccount, Rescue
from keeper.guard.setup.intent import Intent
from keeper.guard.unwind.order import SignedOrder
from tests.support.shared_data import shared_path

RELEASES = {"0.1.0": "57c5806", "0.2.0": "8f0754b9", "0.3.0": "5e8cc6d6", "0.4.0": "e9c6f473"}
TYPES = {
    "guard_ward": GuardedAccount,
    "guard_order": SignedOrder,
    "guard_rescue": Rescue,
    "guard_intent": Intent,
    "guard_known_loan": KnownLoan,
    "guard_pair": HedgeGroup,
}
ADDED = {
    # The first helper contract has none of these terms.
    "UnwindOrder": {
        "version": 1, "max_amount": 0, "allow_full": False, "executor": bytes(20), "nonce": 0,
        "max_sold": 0,
    },
    "Rescue": {
        # An unconditional repayment on a chain, with the keeper's own funds.
        "below_ppm": 0, "venue": "", "action": b"", "paid_from": "", "outgoing": False,
        "order": b"", "number": 0, "foreign": False, "earned": 0, "approval": b"",
        "adds_collateral": False, "partial": False,
        # These were not observed or recorded.
        "delivered": False, "returned": False, "missing": False, "refused": False, "source": "",
        "fee": 0, "cost": 0, "price": 0, "limit": 0, "fill_price": 0, "fair": 0, "units": 0,
        "debt": 0, "sent_s": 0,
    },
    # The stored amounts identify the loan, and no repayment of the guard is counted.
    "KnownLoan": {"shares": 0, "highest_shares": 0, "repaid_block": 0},
    # A perpetual or a loan in the group's own asset.
    "GroupLeg": {"asset": "", "ratio": 1, "spot": False},
    # Nothing has been learnt about the leg.
    "LegBaseline": {
        "symbol": "", "surplus": 0, "basis": 0, "awaited": 0, "awaited_s": 0, "nearer": 0,
        "nearer_s": 0, "in_earn": 0, "account_mode": "",
    },
    "HedgeGroup": {
        "one_sided": True, "carry_alert_s": 0, "excess_ppm": 0,
        # These differ from the rules of 0.3.0. They stay, because 0.4.0 was released with them.
        "always_wait": False, "grace_s": 900,
        # All finished orders are counted, and the owner has changed nothing.
        "counted_s": 0, "counted": (), "changed_s": 0, "changed_ppm": 0, "moved_ppm": 0,
        "trimmed_s": 0, "trimmed_ppm": 0, "withdrawn_ppm": 0, "confirmed_sold": 0,
        "seen_ppm": 0,
        # The first reading of a matched group supplies these.
        "outside": None, "coins": None, "last_price": 0,
    },
}  # fmt: skip
"""By type, the fields that some released record lacks, with the value that it gets."""


def stored_bodies(release, table, folder):
    for packed in sorted(shared_path(f"compat/{RELEASES[release]}/data").rglob("guard.db.xz")):
        (path := folder / "guard.db").write_bytes(lzma.decompress(packed.read_bytes()))
        with closing(sqlite3.connect(path)) as database:
            if database.execute("SELECT 1 FROM sqlite_master WHERE name = ?", (table,)).fetchall():
                yield from (body for (body,) in database.execute(f"SELECT body FROM {table}"))


def compare(stored, decoded, added, dropped):
    """Collect the fields that only one of the two has, and check that the others are equal."""
    if isinstance(decoded, msgspec.Struct) or is_dataclass(decoded):
        kind, fields = type(decoded).__name__, msgspec.inspect.type_info(type(decoded)).fields
        values = {field.encode_name: getattr(decoded, field.name) for field in fields}
        dropped |= {f"{kind}.{name}" for name in stored.keys() - values.keys()}
        for name, value in values.items():
            if name in stored or isinstance(value, msgspec.Struct):
                compare(stored.get(name, {}), value, added, dropped)
            else:
                added.setdefault(kind, {})[name] = value
    elif isinstance(decoded, dict):
        compare(list(stored.items()), list(decoded.items()), added, dropped)
    elif isinstance(decoded, list | tuple):
        for old, new in zip(stored, decoded, strict=True):
            compare(old, new, added, dropped)
    else:
        assert str(msgspec.to_builtins(decoded)) == str(msgspec.to_builtins(stored))


def test_every_field_that_a_released_record_lacks_has_a_reviewed_value(tmp_path):
    added, dropped = {}, set()
    for table, kind in TYPES.items():
        bodies = [body for release in RELEASES for body in stored_bodies(release, table, tmp_path)]
        assert bodies, table
        for body in bodies:
            decoded = msgspec.msgpack.decode(body, type=kind, strict=False)
            compare(msgspec.msgpack.decode(body), decoded, added, dropped)
    assert added == ADDED
    assert not dropped, "no type reads these stored fields"


@pytest.mark.parametrize("release", ["0.3.0", "0.4.0"])
def test_a_released_signed_order_gains_and_loses_no_field(release, tmp_path):
    bodies = list(stored_bodies(release, "guard_signed", tmp_path))
    assert bodies
    for body in bodies:
        assert msgspec.json.decode(dumps(loads(body))) == msgspec.json.decode(body)
