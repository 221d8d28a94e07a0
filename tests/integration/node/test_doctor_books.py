"""An operator names its exchanges, and `keeper doctor` compares their books with the feed."""

import csv
import json
import re
import tomllib
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest

from keeper.cli.common.exchanges import exchanges_section
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.devnet import launch
from keeper.devnet.services.book_server import books_settings, serve_books
from keeper.settings import config
from keeper.settings.template import section_text
from tests.support.anvil import anvil_binary, chain_of
from tests.support.commands import invoke_in_thread
from tests.support.models.snapshots import SPEC

__all__ = ["anvil_binary"]
HUB, VENUE = ChainId(31_581), ChainId(31_582)
E8 = 10**8


@asynccontextmanager
async def member_home(binary, folder, prices):
    async with (
        chain_of(binary, HUB) as hub,
        chain_of(binary, VENUE) as venue,
        serve_books(prices) as port,
    ):
        await launch.deploy(folder, {HUB: hub, VENUE: venue}, 4)
        made = await invoke_in_thread(
            f"init {folder}/home --network {folder}/network.json --rpc {HUB}={hub.url}"
            f" --rpc {VENUE}={venue.url} --password-file {folder}/password --quick-keys"
            " --exchanges Kraken,coinbase,bitstamp"
        )
        assert made.exit_code == 0, made.output
        assert config.load(folder / "home").quotes.exchanges == ("kraken", "coinbase", "bitstamp")
        path = folder / "home" / "keeper.toml"
        on_loopback = section_text("quotes", books_settings(port), comments=False)
        path.write_text(re.sub(r"(?s)\[quotes\].*", on_loopback, path.read_text()))
        yield folder / "home"


@pytest.mark.anvil
@pytest.mark.parametrize(
    ("dollars", "grade", "gap"), [(3_003, "fine", "10.0"), (3_090, "odd", "300.0")]
)
async def test_the_doctor_records_each_book_beside_the_feed(
    anvil_binary, tmp_path, dollars, grade, gap
):
    record = tmp_path / "books.csv"
    async with member_home(anvil_binary, tmp_path, {"ETH": dollars * E8}) as home:
        done = await invoke_in_thread(
            f"doctor --home {home} --record-books {record} --minutes 0.05 --json"
        )
    findings = [row for row in json.loads(done.stdout) if "never live" not in row["says"]]
    assert findings
    for finding in findings:
        assert finding["grade"] == grade
        assert f"{gap} bp from the feed" in finding["says"]
    rows = list(csv.DictReader(record.read_text().splitlines()))
    assert len(rows) == 3 * 4
    assert {(row["market"], row["feed"]) for row in rows} == {("ETH-USD", "3000")}
    assert {row["ask"] for row in rows} - {""} == {f"{dollars}.01"}


@pytest.fixture
def network_file(tmp_path):
    (tmp_path / "network.json").write_text(json.dumps(SPEC.to_json()))
    return tmp_path / "network.json"


def named(section):
    return tomllib.loads(section)["quotes"].get("exchanges", [])


def test_the_set_up_asks_at_a_terminal_until_the_answer_gives_a_price(network_file):
    with patch("sys.stdin"), patch("typer.prompt", side_effect=["kraken", "ALL"]):
        assert len(named(exchanges_section(None, network_file))) == 4


def test_without_a_terminal_the_set_up_names_no_exchange(network_file):
    assert named(exchanges_section(None, network_file)) == []


@pytest.mark.parametrize("answer", ["kraken, coinbase", "binance kraken coinbase"])
def test_the_option_refuses_a_choice_that_gives_no_price(network_file, answer):
    with pytest.raises(ConfigError, match=r"needs 3 books|is not one of"):
        exchanges_section(answer, network_file)
