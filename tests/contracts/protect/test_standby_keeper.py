"""A keeper's polls and fills for a Morpho Blue loan, with the real reader and contracts on revm."""

from types import SimpleNamespace

import pytest
import trio

from keeper.chain.gas_estimates import GasEstimates
from keeper.chain.port import Simulation
from keeper.chain.reads import ReadResults
from keeper.common.units import symbol
from keeper.network.runners.standby.inventory import Inventory
from keeper.network.runners.standby.loan_chain import POLL_S, LoanChain
from keeper.network.runners.standby.orders import KnownOrder
from keeper.transactions.request import Mode, Status, TaskOutcome
from keeper.transactions.reservations import Reservations
from keeper.venues.loans.morpho_blue import MorphoMarket
from keeper.venues.morpho_blue.section import MorphoSection, parse
from tests.support.blocks import in_background
from tests.support.contracts import NETWORK, Reverted
from tests.support.guard.order_chain import CHAIN, FALLEN, KEEPER, PRICE
from tests.support.guard.standby import StandbyChain


class Node:
    """The keeper's client of the chain, and its executor."""

    id, mode, gas = CHAIN, Mode.LIVE, GasEstimates()

    def __init__(self, chain):
        self._chain, self.sent, self.reservations = chain, 0, Reservations()

    def _view(self, call):
        try:
            return Simulation(True, self._chain.output(call))
        except Reverted:
            return Simulation(False, b"")

    async def head(self):
        return SimpleNamespace(ref=None)

    async def calls(self, calls, at):
        return tuple(map(self._view, calls))

    async def aggregate(self, calls, at, balances, gas):
        await trio.sleep(0.1)
        env = self._chain.env
        return ReadResults(env.block, env.now, 1, await self.calls(calls, at), (10**18,))

    def open_requests(self, chain, role):
        return []

    def mined_receipt(self, key):
        return None

    async def find_task(self, key):
        return None

    async def submit(self, request, wait_for_finality):
        self.sent += 1
        self._chain.run(request.data, KEEPER, request.min_gas)
        return TaskOutcome(request.key, Status.SUCCEEDED, block=self._chain.env.block)


@pytest.mark.slow
async def test_a_morpho_loan_is_restored_to_its_target_by_one_fill_per_fall(
    deployment, autojump_clock
):
    chain = StandbyChain(deployment)
    node, terms, at = Node(chain), chain.terms("morpho"), chain.at
    at["provider"] = chain.read("aave", "ADDRESSES_PROVIDER()").to_bytes(20)
    oracle = chain.read("provider", "getPriceOracle()").to_bytes(20)
    addresses = at["morpho"], oracle, at["weth"], at["router"], at["router"]
    spec = parse(CHAIN, MorphoSection(*("0x" + one.hex() for one in addresses)))
    token = SimpleNamespace(address=at["usdc"], asset=symbol("USDC"), decimals=6)
    duty = SimpleNamespace(keeper=chain.keeper, start=0, end=terms.until, penalty=0)
    market = MorphoMarket(node, spec, terms.market)
    order = KnownOrder(terms.id(NETWORK), terms, token, market, (duty,), is_trusted=False)
    inventory = Inventory(node, chain.contract, [token], chain.keeper, node)
    known = SimpleNamespace(me=chain.keeper)
    work = LoanChain(node, chain.contract, known, inventory, node, lambda *_: None)
    work.watch([order])
    async with in_background(work.run):
        for fills, price in enumerate((PRICE, FALLEN, FALLEN * 8 // 10)):
            chain.set_price(price)
            await trio.sleep(3 * POLL_S)
            assert node.sent == fills
            assert work.health_ppm(order) / 1e6 == pytest.approx(chain.health("morpho"), abs=1e-4)
            assert not fills or chain.health("morpho") == pytest.approx(1.3, abs=1e-3)
