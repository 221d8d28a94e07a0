"""Stand-in keepers that answer a client with sealed statements."""

import json
import operator
import time

import pytest

from keeper.common.legs import LegKind
from keeper.common.units import symbol_text
from keeper.snapshot.queries.objects import CutBalance, CutChain
from keeper.trader.account import rates
from keeper.trader.account.final_state import read_final
from keeper.trader.account.keepers import answers as keeper_answers
from keeper.trader.account.keepers import quotes as keeper_quotes
from keeper.trader.account.newest import read_newest
from tests.support.chains.trader_chains import USD, VENUE
from tests.support.servers.loopback_server import LoopbackServer, QuietHandler


@pytest.fixture
def answers(monkeypatch):
    """Serve each entry of a dictionary as every answer of the keeper at `url/KEY`.

    A busy machine must not make a keeper late or stale. So the client waits long, and a function
    in an entry is called for each request.
    """
    for module in (keeper_answers, keeper_quotes, rates):
        monkeypatch.setattr(module, "TIMEOUT_S", 60)
    served = {}

    class Handler(QuietHandler):
        def do_GET(self):
            answer = served.get(self.path.split("/")[1])
            body = json.dumps(answer, default=operator.call).encode()
            self.reply(200 if answer else 404, body)

    with LoopbackServer(Handler) as server:
        served["url"] = server.origin
        yield served


def sealed(client, debt=0, payable_ppm=USD, **changes):
    """Return a keeper's answer at the final blocks."""
    link = client.connection
    final = read_final(link, read_newest(link))
    legs = [
        {
            "chain": leg.chain,
            "venue": "0x" + leg.venue.hex(),
            "market": symbol_text(leg.market),
            "kind": "perp" if leg.kind is LegKind.PERP else "collateral",
            "size": leg.size,
            "quote_uusd": leg.quote,
            "funding": leg.funding,
        }
        for leg in final.legs
    ]
    if debt:
        vault = "0x" + link.chain(VENUE).vault.hex()
        legs.append(legs[-1] | {"venue": vault, "size": 0, "quote_uusd": -debt * USD, "funding": 0})
    cut = []
    for chain, number in final.cut.items():
        block = link.request(chain, "eth_getBlockByNumber", hex(number), False)
        realised = final.realised[chain]
        cut.append(CutChain(chain, number, block["hash"], 0, realised, payable_ppm).json())
    balances = [
        CutBalance(chain, "0x" + vault.hex(), symbol_text(asset), amount, 0).json()
        for (chain, vault, asset), amount in final.balances.items()
    ]
    basis = {"network": "0x" + link.spec.id.hex(), "cut": cut, "balances": balances, "requests": []}
    return {"legs": legs, "time": int(time.time()), **basis, **changes}
