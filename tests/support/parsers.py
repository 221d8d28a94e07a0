"""The file readers as functions of bytes, for the fuzzer and for the tests of what it found."""

import gzip
import io
import json
import shutil
import tarfile
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from keeper.common.errors import FlowkeeperError
from keeper.common.storage.files import read_json, read_text
from keeper.flows import plans
from keeper.flows.standing import file as statements
from keeper.margin.audit import dump, proof
from keeper.network.deploy import network_plan, plan_template
from keeper.node import backup
from keeper.route.files import read_graph
from keeper.settings import config, network
from policies.backtest.rivals import read_rivals
from policies.data import convert, series
from policies.data.accounts import read_accounts
from policies.records.format import RecordError, entries_in
from policies.sandbox.discovery import read_settings


@dataclass(frozen=True)
class Reader:
    """A reader, the exceptions by which it refuses a file, and inputs to start fuzzing from."""

    read: Callable[[Path], object]
    refusals: tuple[type[Exception], ...]
    seeds: tuple[bytes, ...] = (b"{}",)

    def feed(self, data: bytes, folder: Path) -> None:
        """Read the bytes as a file. Any exception other than a refusal is a bug."""
        (folder / "keeper.toml").write_bytes(data)
        with suppress(*self.refusals):
            self.read(folder / "keeper.toml")


def _restore(path: Path) -> None:
    path.write_bytes(gzip.compress(path.read_bytes(), 1))
    backup.restore(path, path.with_name("home"), lambda: "")
    shutil.rmtree(path.with_name("home"))


def _archive() -> bytes:
    raw = io.BytesIO()
    with tarfile.open(fileobj=raw, mode="w") as archive:
        for name in ("keeper.toml", "keys/é.key", "keeper.db"):
            archive.addfile(tarfile.TarInfo(name))
    return raw.getvalue()[:4096]


_POOL = {"chain": 1, "venue": "0x" + "01" * 20, "assets": ["A", "B"], "fee_ppm": 3000}
_TICKS = {"spacing": 60, "sqrt_price": 2**96, "tick": 0, "liquidity": 9, "words": [-1, 0]}
_GRAPH = {"swaps": [_POOL | {"reserves": [9, 9]}, _POOL | _TICKS | {"ticks": [[-60, 9], [60, -9]]}]}
_OURS, _VALUE = (FlowkeeperError,), (ValueError,)
READERS = {
    "prices": Reader(
        lambda path: convert.notes_of(convert.merge_by_market(series.read(path))),
        _VALUE,
        (
            b"date,time,open,high,low,close\n1/13/2024,9:30 PM,2,3,1,2\n1/14/2024,9:31,2,3,1,2\n",
            b"Datum;Symbol;Kurs\n17.08.2023 21:45+02:00;ETH;2.990,5\n3 Aug 2023;BTC;1e3\n",
            b"timestamp,openTick,closeTick\n1700000000,201000,201100\n",
            b"Price,Close,Close\nTicker,BTC-USD,ETH-USD\nDate,,\n2024-01-01,4,3\n",
            b"[1700000000000, 2, 3, 1, 2.5]\n[1700000060000, 2, 3, 1, 2.5]\n",
            b'{"result": {"symbol": "ETH", "list": [{"start": 1700000000, "close": "2"}]}}',
        ),
    ),
    "accounts": Reader(
        read_accounts,
        (ValueError, RecordError),
        (
            b"account,asset,kind,amount,entry price,price\na,ETH-USD,long,40,1950,2e3\n",
            b"collateral asset,collateral amount,debt asset,debt amount\nETH,30,USDC,45000\n",
            b'[{"name": "a", "debt": {"ETH": 3}, "positions": [{"asset": "ETH", "size": 1}]}]',
        ),
    ),
    "policy_settings": Reader(read_settings, _VALUE, (b'{"a": [1.5]}', b"a.b = [1, '''c''']\n")),
    "rivals": Reader(
        lambda path: read_rivals(str(path)), _VALUE, (b'[{"name": "a", "share_ppm": 1}]',)
    ),
    "record": Reader(
        lambda path: list(entries_in(path)), (RecordError,), (b"FKRECORD\0\1\0\0\0\2{}",)
    ),
    "configuration": Reader(
        lambda path: config.load(path.parent),
        _OURS,
        (b'[node]\nmode = "live"\n[http]\nport = 1\n[chains.1]\nrpc = ["http://127.0.0.1:1"]\n',),
    ),
    "backup": Reader(_restore, _OURS, (_archive(),)),
    "graph": Reader(read_graph, _OURS, (json.dumps(_GRAPH).encode(),)),
    "network": Reader(network.load, _OURS),
    "network_plan": Reader(
        network_plan.read,
        _OURS,
        (plan_template.template("a", 1, [(1, "http://127.0.0.1:1")]).encode(),),
    ),
    "flow_plan": Reader(lambda path: plans.read_planned(read_json(path), str(path)), _OURS),
    "tick": Reader(dump.read, _OURS),
    "proof": Reader(lambda path: proof.loads(read_text(path)), _VALUE),
    "statement": Reader(lambda path: statements.read_file(read_text(path)), _VALUE),
}
