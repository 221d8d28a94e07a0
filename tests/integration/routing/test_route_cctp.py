"""The routing tutorial's policy moves a keeper's USDC over the devnet's CCTP bridge."""

import re
import tomllib
from types import SimpleNamespace

import pytest
import trio

from keeper.bridges.settings import bridges_of
from keeper.bridges.shipment_store import ShipmentStore
from keeper.bridges.shipments import ShipmentState
from keeper.bridges.statistics import LaneTraffic
from keeper.chain.evm.client import EvmChain
from keeper.chain.finality import DepthFinality
from keeper.common.abi import balance_of
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import symbol
from keeper.devnet import playground
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.cluster import Cluster
from keeper.network.runners.routing.runner import RoutingRunner
from keeper.node.dashboard.event_log import EventLog
from keeper.node.dashboard.routing_history import RoutingHistory
from keeper.settings.parameters import Parameters
from keeper.settings.sections import RoutingLimits
from keeper.transactions.calls import BatchCall
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address
from policies import api
from tests.support.anvil import anvil_binary, chain_of
from tests.support.blocks import in_background
from tests.support.bridges.node import executor_of
from tests.support.policies.network import HUB, VENUE, deploy
from tests.support.shared_data import ROOT
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil]
__all__ = ["anvil_binary"]
USD, OPERATOR = 10**6, b"\x07" * 32
ME = role_address(OPERATOR, SenderRole.SETTLEMENT)
USDC, ORDERED = api.symbol("USDC"), api.Wide(110_000 * 10**6)
VIEW = api.MarketView(
    1, 1_000, 1, prices=(api.Price(symbol("USDC"), 10**8, 6, 0),),
    gas=tuple(api.Gas(chain, 10**9, 3_000 * 10**8) for chain in (HUB, VENUE)),
    orders=(api.Order(b"1", HUB, VENUE, b"", USDC, ORDERED, USDC, ORDERED, deadline_ms=0),),
)  # fmt: skip


class Restock:
    """Runs the tutorial's routing policy in this process."""

    def __init__(self):
        page = (ROOT / "docs/tutorials/write-a-routing-policy.md").read_text(encoding="utf-8")
        names = {}
        exec(re.findall(r"```python\n(.*?)```", page, re.DOTALL)[0], names)
        self.policy = names["Restock"]()

    async def run(self):
        await trio.sleep_forever()

    async def decide(self, view):
        return SimpleNamespace(decisions=self.policy.decide(view, b"")[0])


async def test_a_transfer_is_attested_and_delivered_once_across_a_restart(anvil_binary, tmp_path):
    async with chain_of(anvil_binary, HUB) as hub, chain_of(anvil_binary, VENUE) as venue:
        anvils = {HUB: hub, VENUE: venue}
        spec, store = await deploy(anvils), Store(tmp_path / "keeper.db")
        wallets = {at: BatchSender(one.rpc, at, one.key(0)) for at, one in anvils.items()}
        for chain in spec.chains:
            funds = playground.mint_calls(chain, ME, playground.FILLER_TOKENS)
            await wallets[chain.id].send(BatchCall(ME, value=10**18), *funds)
        cluster = Cluster(tmp_path, anvils, spec, Parameters.decode(spec.parameters), wallets)
        chains = {at: EvmChain(at, (one.url,), DepthFinality(1)) for at, one in anvils.items()}
        executor, book = executor_of(store, chains, OPERATOR), ShipmentStore(store)

        async def run_until(state):
            bridges = bridges_of(tomllib.loads(cluster.bridges)["bridges"], spec.id, "devnet")
            runner = RoutingRunner(
                *(spec, executor, chains, bridges, Restock(), lambda _: VIEW, ME, RoutingLimits()),
                *(book, LaneTraffic(), Metrics()),
                round_s=0.2,
            )
            async with in_background(runner.run):
                while [one.state for one in book.all()] != [state]:
                    runner.on_final(object())
                    for anvil in anvils.values():
                        await anvil.mine()
                    await trio.sleep(0.1)
            return runner.quotes

        async with playground.run_bridge(cluster), in_background(executor.run):
            with fail_after(40):
                await run_until(ShipmentState.SENT)
                quotes = await run_until(ShipmentState.ARRIVED)
        balances = []
        for one in spec.chains:
            head = await chains[one.id].head()
            raw = await chains[one.id].call(one.tokens[0].address, balance_of(ME), head.ref)
            balances.append(int.from_bytes(raw, "big"))
            await chains[one.id].aclose()
        assert balances[0] == 90_000 * USD
        assert balances[1] == 109_999 * USD, "the bridge charges its fee, and not the ceiling"
        assert {(lane.fee_ppm, lane.expected_fee_ppm) for lane in quotes} == {(1_400, 100)}
        events = EventLog(store)
        RoutingHistory(book, events).poll()
        assert events.income.net() == -USD
