"""`verify` warns unless traders can reach two keepers, and a plan's `api` changes no digest."""

import json
import re
import time
from dataclasses import replace

import pytest

from keeper.common.errors import ConfigError
from keeper.network.deploy import network_plan, plan_template
from keeper.network.deploy.deployment import plan_digest
from keeper.network.verify.keepers_api import API_ROW, api_rows
from tests.support.manual import found_in
from tests.support.servers.loopback_server import LoopbackServer, QuietHandler
from tests.support.shared_data import ROOT

NETWORK = b"\x07" * 32


class Keepers(QuietHandler):
    """The first part of a path names how the keeper behind it answers."""

    def do_GET(self):
        _, kind, route = self.path.partition("?")[0].split("/")
        answer = {
            "network": "0x" + (bytes(32) if kind == "foreign" else NETWORK).hex(),
            "time": 0 if kind == "stale" else int(time.time()),
        }
        status = 200
        if kind == f"no-{route}":
            status, answer = 404, {"error": "not found"}
        body = b"<html>" if kind == "site" else json.dumps(answer).encode()
        self.reply(status, body)


@pytest.mark.parametrize(
    ("second", "cause"),
    [
        ("other", ""),
        ("good/", "1 of 1 answer"),
        ("foreign", "no keeper of this network"),
        ("stale", "over 120 s old"),
        ("no-account", "does not serve /account"),
        ("no-quotes", "does not serve /quotes"),
        ("no-readyz", "does not serve /readyz"),
        ("site", "1 of 2 answer"),
    ],
)
async def test_two_keepers_must_answer(second, cause):
    with LoopbackServer(Keepers) as server:
        urls = [f"http://127.0.0.1:{server.server_port}/{kind}" for kind in ("good", second)]
        row = (await api_rows(NETWORK, urls, urls))[API_ROW]
    assert (row.startswith("WARNING"), cause in row) == (bool(cause), True)


def test_the_manuals_proxy_publishes_every_route_that_the_client_asks():
    sources = (path.read_text() for path in (ROOT / "keeper" / "trader").rglob("*.py"))
    asked = {route for text in sources for route in re.findall(r'path="/(\w+)"', text)}
    (published,) = found_in("how-to/deploy-a-network.md", r"location ~ \^/\((.*?)\)")
    assert asked == set(published.split("|"))


def test_a_plans_api_is_public_and_outside_its_digest(tmp_path):
    text = plan_template.template("x", 1, [(1, "https://rpc.example")])

    def read(api):
        (tmp_path / "x.toml").write_text(text.replace("# api =", f"api = {api}\n#"))
        return network_plan.read(tmp_path / "x.toml")

    plan = read('["https://one.example/keeper"]')
    assert plan.api == ("https://one.example/keeper",)
    assert plan_digest(plan) == plan_digest(replace(plan, api=()))
    for api, cause in (
        ('"https://one.example"', "a list of URLs"),
        ('["one.example"]', "must begin with"),
        ('["https://me:secret@one.example"]', "no password"),
    ):
        with pytest.raises(ConfigError, match=cause):
            read(api)
