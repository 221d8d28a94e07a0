"""A flight record from the first release replays to identical effects."""

import json
import lzma
from pathlib import Path

from typer.testing import CliRunner

from keeper.cli.main import app
from tests.support.shared_data import FORMAT_1


def test_a_record_of_the_first_release_replays(tmp_path: Path) -> None:
    packed = FORMAT_1 / "files/flight.bin.xz"
    record = tmp_path / "flight.bin"
    record.write_bytes(lzma.decompress(packed.read_bytes()))
    result = CliRunner().invoke(app, ["audit", "replay", str(record), "--json"])
    report = json.loads(result.stdout)
    assert (report["identical"], report["difference"]) == (True, "")
    assert report["final_blocks"] == 12
