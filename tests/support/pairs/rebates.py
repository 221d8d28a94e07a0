"""Order auctions in which the checker's owners bid as keepers, and so come to owe rebates."""

from collections.abc import Sequence

from keeper.snapshot.competition.bids import PAYEE_PREFIX, Bid
from tests.support.campaign.committee import FOUNDERS
from tests.support.campaign.economy import HUB, LARGE, Economy
from tests.support.campaign.orders import fill_order, open_order
from tests.support.contracts import ETHER, USD
from tests.support.pairs.worlds import COLLATERAL_USD

RIVAL = FOUNDERS[0]
"""It bids a dollar less than the owner, because the winner pays the second price."""
OUTPUT = 100 * USD
ORDERS_PER_OWNER = 2


def user_of(who: str) -> str:
    """Return the person whose orders an owner bids for."""
    return f"user of {who}"


def _payee_of(keeper: str) -> str:
    """Return the person who gets an order's input, which must not count as a withdrawal."""
    return f"payee of {keeper}"


class RebateAuctions:
    def __init__(self, net: Economy) -> None:
        self.net = net
        self._orders: dict[str, list[tuple[bytes, bytes]]] = {}
        """Owner → the id and origin data of each order that it has not bid for."""
        self._bids: dict[str, list[Bid]] = {}
        self._origin_data: dict[bytes, bytes] = {}

    def prepare(self, owners: Sequence[str]) -> None:
        """Bond the owners, and open orders whose spread is as large as an owner's collateral."""
        net = self.net
        hub = net.chains[HUB]
        net.put(RIVAL, 1_000_000)
        for who in owners:
            hub.index(net.council.join(hub.env, who, 100 * ETHER))
            self._orders[who] = [
                open_order(net, HUB, LARGE, user_of(who), OUTPUT, spread=COLLATERAL_USD * USD)
                for _ in range(ORDERS_PER_OWNER)
            ]

    def bid(self, who: str, rebate: int) -> None:
        """Bid for an order in the next auction."""
        order, data = self._orders[who].pop()
        self._origin_data[order] = data
        for keeper, amount in ((who, rebate), (RIVAL, rebate - USD)):
            payee = Bid(PAYEE_PREFIX + self.net.chains[HUB].env.actor(_payee_of(keeper)), 0)
            self._bids.setdefault(keeper, [payee]).append(Bid(order, amount))

    def hold(self) -> None:
        """Hold an auction if anyone has bid, and fill the orders that owners have won."""
        net = self.net
        if not self._bids or not net.bid(self._bids):
            return
        self._bids.clear()
        for award in net.auctions.orders.awards:
            if data := self._origin_data.pop(award.task.order, b""):
                winner = net.council.bonded[award.keeper]
                # An outsider owes no rebate.
                filler = "passer-by" if winner == RIVAL else _payee_of(winner)
                refused = fill_order(net, LARGE, filler, award.task.order, data, OUTPUT)
                assert not refused, refused
