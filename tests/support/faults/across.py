"""Across's quote service and one of its relayers, for USDC to one chain."""

from collections.abc import Callable
from urllib.parse import parse_qsl

import trio

from keeper.bridges.across.lane import DEPOSITED
from keeper.devnet.contract_harness import Contract
from tests.support.bridges.across import RelayData, relay_data
from tests.support.faults import clock
from tests.support.faults.chain import WorldChain
from tests.support.faults.transport import HttpReply, HttpRequest, json_reply
from tests.support.protocols.lending import ETHER, USD

FILL_S = 6
"""A relayer waits for confirmations before it fills a large deposit."""
FILL_GAS, CAPITAL_FEE_PPM = 120_000, 100
INSTANT_LIMIT = 200_000 * USD


class AcrossRelayer:
    """Fills a deposit before its deadline, once its fee covers the costs at that moment.

    Args:
        origin, destination: the chains.
        pool: the destination's SpokePool, which may take the USDC of `account`.
        account: the relayer's.
        ether_price: returns dollars.
    """

    def __init__(
        self,
        origin: WorldChain,
        destination: WorldChain,
        pool: Contract,
        account: str,
        ether_price: Callable[[], float],
    ) -> None:
        self._origin, self._destination, self._pool = origin, destination, pool
        self._account, self._ether_price = account, ether_price
        self.is_filling = True
        self.overdue: list[RelayData] = []
        """The deposits that are older than `FILL_S` and not filled."""
        self._filled: set[RelayData] = set()

    def _gas_fee(self) -> int:
        wei = FILL_GAS * (self._destination.base_fee + self._destination.rules.tip)
        return int(wei * self._ether_price() * USD / ETHER)

    def fee(self, amount: int) -> int:
        """Return the fee for which it fills a deposit now."""
        return self._gas_fee() + amount * CAPITAL_FEE_PPM // 10**6

    def answer(self, request: HttpRequest) -> HttpReply:
        """Answer `limits` or `suggested-fees`."""
        if request.path.endswith("/limits"):
            minimum = max(4 * self._gas_fee(), USD // 2)
            return json_reply({"minDeposit": str(minimum), "maxDepositInstant": str(INSTANT_LIMIT)})
        amount = int(dict(parse_qsl(request.query))["amount"])
        fees = {"totalRelayFee": self.fee(amount), "relayerGasFee": self._gas_fee()}
        totals = {name: {"total": str(fee)} for name, fee in fees.items()}
        return json_reply(totals | {"estimatedFillTimeSec": FILL_S})

    def unfilled_usd(self) -> float:
        """Return the overdue dollars that Across will not refund, because they can be filled."""
        waiting = (one for one in self.overdue if clock.now() < one.fill_deadline)
        return sum(one.input_amount for one in waiting) / USD

    def _accepts(self, deposit: RelayData) -> bool:
        amount = deposit.input_amount
        return (
            self.is_filling
            and not self._destination.halted
            and amount < INSTANT_LIMIT
            and amount - deposit.output_amount >= self.fee(amount)
            and clock.now() + 1 < deposit.fill_deadline
        )

    async def run(self) -> None:
        """Look for deposits every second."""
        origin, paid = self._origin, bytes(12) + bytes.fromhex(self._account[2:])
        query = {"fromBlock": hex(origin.settled), "topics": ["0x" + DEPOSITED.hex()]}
        while True:
            await trio.sleep(1)
            origin.advance()
            head = max(origin.number_at(clock.now() - FILL_S), origin.settled)
            deposits = [relay_data(log, origin.id) for log in origin.logs(query, head)]
            for deposit in deposits:
                if deposit not in self._filled and self._accepts(deposit):
                    self._filled.add(deposit)
                    data = self._pool.data("fillRelay", tuple(deposit), origin.id, paid)
                    self._destination.send(self._account, self._pool.address, data)
            self.overdue = [deposit for deposit in deposits if deposit not in self._filled]
