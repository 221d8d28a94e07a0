"""A venue with triggers and orders, for the duties that fire and fill them."""

from dataclasses import dataclass, field, replace

from eth_abi.abi import decode, encode

from keeper.chain.evm.multicall import MULTICALL3
from keeper.chain.index.observation import SeenPrice
from keeper.chain.port import BlockRef, Log, Simulation
from keeper.common.units import symbol
from keeper.contracts import encode_call, selector
from keeper.contracts.records import perps
from keeper.contracts.triggers import Side, Trigger
from keeper.network.deploy.creation import Arguments, Delays, NewMarket
from keeper.settings.network import ChainSpec
from keeper.snapshot.derive import genesis
from keeper.transactions.profiles import UNPRICED_WEI
from keeper.transactions.request import Status, TaskOutcome
from tests.support.chains.due_calls import StubChain, run_member
from tests.support.models.clearing import ClearingEnv

ETH_USD = symbol("ETH-USD")
VENUE = b"\x07" * 20
FEE = 100_000
E8 = 10**8
GWEI = 10**9
PRICE_E8 = 1_000 * E8
STOP = Trigger(0, Side.BELOW, PRICE_E8)
TRIGGER_LIMIT = 2**59 - 4


def account_id(number):
    return (4 * number).to_bytes(4) + b"a" * 28


@dataclass
class Venue(StubChain):
    """A venue at which ether costs $1,000. Only the simulations of its transactions exist."""

    fees_of: dict[bytes, list[int]] = field(default_factory=dict)
    """An account → the fees of its orders that have a price."""
    simulations: int = 0
    gas_used: int = 0
    version: int = 6
    order_delay_s: int = 0

    def __post_init__(self):
        self.prices = (SeenPrice(ETH_USD, PRICE_E8, self.time),)
        base = ClearingEnv().setting
        arguments = Arguments(bytes(20), Delays(), True, (NewMarket(ETH_USD, PRICE_E8),), {})
        arguments = replace(arguments, order_delay_s=self.order_delay_s).publish()
        chain = base.network.hub
        spec = ChainSpec(chain, (("Perps", VENUE),), version=self.version, arguments=arguments)
        first = genesis(base)
        self.setting = replace(base, network=replace(base.network, chains=(spec,)))
        self.snapshot = first
        self.unit = 10 ** base.parameters.margin.market_of[ETH_USD].decimals

    def emit(self, topics, *words):
        data = b"".join(
            one if isinstance(one, bytes) else one.to_bytes(32, signed=True) for one in words
        )
        block = BlockRef(self.id, len(self.logs) + 1, b"")
        self.logs.append(Log(block, 0, b"", VENUE, topics, data))

    def hold(self, number, dollars, trigger=STOP):
        account = account_id(number)
        self.emit((perps.POSITION_TOPIC, account, ETH_USD), dollars * self.unit // 1_000, 0, 0)
        self.emit((perps.TRIGGER_SET_TOPIC, account, trigger.slot.to_bytes(32)), trigger.terms)

    def close(self, number, dollars, limit=0, count=1):
        for order in range(count):
            words = order + 1, ETH_USD, -dollars * self.unit // 1_000, 1, limit
            self.emit((perps.ORDERED_TOPIC, account_id(number)), *words)

    def answer(self, data):
        if data == encode_call("Perps", "fill_fee"):
            return FEE
        self.simulations += 1
        if data[:4] == selector("Perps", "trigger"):
            return self.result
        return next(iter(self.fees_of.get(data[4:36], ())), None)

    async def calls(self, calls, at):
        if calls[0].to != MULTICALL3:
            return await super().calls(calls, at)
        return [Simulation(True, self._batch(call.data)) for call in calls]

    def _batch(self, data):
        (rows,) = decode(["(address,bool,bytes)[]"], data[4:])
        results = [(True, fee.to_bytes(32)) for fee in self.fees_of[rows[0][2][4:36]]]
        results += [(False, b"")] * (len(rows) - len(results))
        return encode(["(bool,bytes)[]"], [results])

    async def submit_together(self, requests, **options):
        await super().submit_together(requests, **options)
        fee = self.gas_used * self.base_fee
        return [TaskOutcome(one.key, Status.SUCCEEDED, fee=fee) for one in requests]

    async def run(self, seconds=3):
        """Run the only member, and return the accounts and the caps in dollars that it sent."""
        sent = await run_member(self.setting, self, seconds, self.snapshot, size=1)
        return [
            (int.from_bytes(one.data[4:8]) // 4, round(one.fee_cap / UNPRICED_WEI, 2))
            for one in sent
        ]
