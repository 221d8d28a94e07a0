"""What an owner can do. An action yields once for each view, and ends when it has had its effect.

An action that keepers refuse, or that a reorg removes, may never end.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial

from keeper.common.units import PPM
from keeper.devnet.nodes.litecoind import UNITS_PER_COIN
from tests.support.campaign.economy import HUB
from tests.support.contracts import ETH_USD, USD
from tests.support.pairs.invariant import (
    TOLERANCE,
    lent,
    outside,
    queued_withdrawals,
    rebated,
    withdrawn_coins,
)
from tests.support.pairs.network import COIN_USD, DIP, DOLLAR, TOKENS, WETH, A, B, PairNetwork
from tests.support.pairs.worlds import COLLATERAL_USD

Steps = Iterator[None]
VOLATILE_WEIGHT = 0.69
"""About the credit that a dollar of volatile collateral backs."""


class Owner:
    """One account. Each of its actions uses a share of what was free before the first."""

    def __init__(self, net: PairNetwork, who: str, share: float) -> None:
        self.net = net
        self.who = who
        self.account = net.id(who)
        margin, result = net.exposure(A, self.account)
        self.usdc_usd = share * (net.world.usdc_usd - (margin - min(0, result)) / USD)
        self.weth_usd = share * net.world.weth_usd
        self.coins_usd = share * net.world.coins_usd
        self.credit_usd = self.usdc_usd + VOLATILE_WEIGHT * (self.weth_usd + self.coins_usd)
        self._loans = {at: lent(net, at, who) for at in (A, B)}
        """The loans at each venue that earlier actions have taken as their effect."""

    def _send(self, at: int, contract: str, function: str, *args: object) -> bool:
        """Send a transaction for the account, and return whether the contract accepted it."""
        return not self.net.send(at, contract, function, 0, *args, sender=self.who)

    # --- venues

    def credit(self, at: int) -> Steps:
        """Get a credit, and leave it unused."""
        margin, _ = self.net.exposure(at, self.account)
        self._send(at, "Perps", "request_credit", int(self.credit_usd * USD) + margin)
        nonce = self.net.read(at, "request_nonce", self.account)
        yield from _until(lambda: self.net.read(at, "credit", self.account)[1] >= nonce)

    def open(self, at: int, *, loses: bool = False) -> Steps:
        """Open the largest position, perhaps lose its margin at once, and give the credit back."""
        yield from self.credit(at)
        yield from _until(lambda: self.net.order(at, self.who, self._size(at)))
        if loses:
            self.net.closes.append((at, self.who, abs(self._size(at))))
        yield
        self._send(at, "Perps", "lower_credit", 0)

    def stop(self, at: int) -> Steps:
        """Open the largest position, and lose its margin through a trigger."""
        net = self.net
        size = self._size(at)
        yield from self.open(at)
        yield from _until(lambda: net.position(at, self.who))
        held = net.position(at, self.who)
        price = (1 + DIP) / 2 * net.price
        share_ppm = min(PPM, size * PPM // held)
        yield from _until(lambda: net.set_trigger(at, self.who, 0, price, share_ppm))
        yield from _until(lambda: net.position(at, self.who) < held)

    def flow(self, at: int) -> Steps:
        """Reserve a credit for a flow's leg, give the credit back, and execute the leg."""
        net = self.net
        yield from self.credit(at)
        leg = net.trade_leg(at, self.who, self._size(at))
        while True:
            with suppress(AssertionError):  # the venue has refused the reservation
                flow = net.lock((self.who, leg))
                break
            yield
        self._send(at, "Perps", "lower_credit", 0)
        yield from _until(lambda: not net.pay(flow, self.who, leg))
        yield from _until(lambda: net.position(at, self.who))

    def close(self, at: int) -> Steps:
        """Order the close of the position, until the venue has filled or cancelled that order."""
        net = self.net
        yield from _until(lambda: net.order(at, self.who, net.size(at, self.who), closes=True))
        yield from _until(lambda: not net.read(at, "waiting", self.account))

    def wind_down(self, at: int) -> Steps:
        """Close the position at the last price of its retired feed."""
        call = "Perps", "wind_down", self.account, ETH_USD
        yield from _until(lambda: not self.net.send(at, *call, sender=self.who))

    def _size(self, at: int) -> int:
        """Return the signed size that uses nearly all of the credit."""
        net = self.net
        room_usd = self.credit_usd + min(0, net.exposure(at, self.account)[1]) / USD
        size = net.units(0.98 * max(0, room_usd) / net.venue_ratio)
        return -size if net.position(at, self.who) < 0 else size

    # --- pools and orders

    def lend(self, at: int) -> Steps:
        """Lend dollars to a pool. An owner without any tries it too."""
        amount = int((self.usdc_usd or self.weth_usd) * USD)
        self._send(at, "House", "lend", amount)
        while lent(self.net, at, self.who) < self._loans[at] + amount - TOLERANCE:
            yield
        self._loans[at] += amount

    def redeem(self, at: int) -> Steps:
        self._send(at, "House", "leave", PPM)
        yield from _until(lambda: not lent(self.net, at, self.who))
        self._loans[at] = 0

    def rebate(self) -> Steps:
        """Win and fill an order, and pay its rebate from the account."""
        self.net.rebates.bid(self.who, int(self.usdc_usd * USD))
        yield from _until_it_grows(lambda: rebated(self.net, self.who))

    # --- vaults

    def deposit(self) -> Steps:
        """Add half of the first collateral."""
        self.net.deposit(self.who, DOLLAR, COLLATERAL_USD / 2)
        yield

    def withdraw(self, token: str) -> Steps:
        """Withdraw a token through the keepers."""
        self._request_withdrawal(token)
        yield from _until_it_grows(lambda: outside(self.net, self.who, token))

    def withdraw_during_exit(self, at: int) -> Steps:
        """Begin an exit from the empty vault on a venue's chain, and withdraw on the hub."""
        self._send(at, "Vault", "start_exit")
        yield from self.withdraw(DOLLAR)

    def withdraw_coins(self) -> Steps:
        """Withdraw on the Bitcoin-family chain."""
        assert self.net.coins
        self.net.coins.request(self.account, int(self.coins_usd / COIN_USD * UNITS_PER_COIN))
        yield from _until_it_grows(lambda: withdrawn_coins(self.net, self.who))

    def cancel_withdrawal(self) -> Steps:
        """Request a withdrawal, and cancel it just after keepers have decided it."""
        net = self.net
        self._request_withdrawal(DOLLAR)
        yield from [None] * net.world.finality[HUB]
        yield from _until(lambda: self._send(HUB, net.vault, "cancel_withdraw", net.hub.at[DOLLAR]))

    def take_back(self) -> Steps:
        """Withdraw, and take the tokens back from the vault's queue two views later."""
        yield from self.withdraw(DOLLAR)
        yield from [None] * 2
        for leaf in queued_withdrawals(self.net, self.who):
            self._send(HUB, self.net.vault, "take_back", leaf)

    def exit(self) -> Steps:
        """Withdraw all tokens without keepers."""
        net = self.net
        self._start_exit()
        exit_with = partial(self._send, HUB, net.vault, "exit")
        while not sum(exit_with(net.hub.at[token], net.hub.actor(self.who)) for token in TOKENS):
            yield

    def cancel_exit(self) -> Steps:
        """Begin an exit unless one is under way, and cancel it a view later."""
        self._start_exit()
        yield
        yield from _until(lambda: self._send(HUB, self.net.vault, "cancel_exit"))

    def _start_exit(self) -> None:
        if not self.net.hub.call(self.net.vault, "exit_at", self.account).value:
            self._send(HUB, self.net.vault, "start_exit")

    def _request_withdrawal(self, token: str) -> None:
        hub = self.net.hub
        amount = self.net.amount_of(token, self.usdc_usd if token == DOLLAR else self.weth_usd)
        request = (hub.at[token], amount, hub.actor(self.who))
        self._send(HUB, self.net.vault, "request_withdraw", *request)


def _until(holds: Callable[[], object]) -> Steps:
    while not holds():
        yield


def _until_it_grows(read: Callable[[], int]) -> Steps:
    before = read()
    yield from _until(lambda: read() > before)


ACTIONS: dict[str, Callable[[Owner], Steps]] = {
    "credit A": partial(Owner.credit, at=A),
    "credit B": partial(Owner.credit, at=B),
    "open A": partial(Owner.open, at=A),
    "open B": partial(Owner.open, at=B),
    "lose A": partial(Owner.open, at=A, loses=True),
    "lose B": partial(Owner.open, at=B, loses=True),
    "stop A": partial(Owner.stop, at=A),
    "flow A": partial(Owner.flow, at=A),
    "close A": partial(Owner.close, at=A),
    "wind down A": partial(Owner.wind_down, at=A),
    "lend A": partial(Owner.lend, at=A),
    "lend B": partial(Owner.lend, at=B),
    "redeem A": partial(Owner.redeem, at=A),
    "rebate": Owner.rebate,
    "deposit": Owner.deposit,
    "withdraw USDC": partial(Owner.withdraw, token=DOLLAR),
    "withdraw WETH": partial(Owner.withdraw, token=WETH),
    "withdraw during exit A": partial(Owner.withdraw_during_exit, at=A),
    "withdraw coins": Owner.withdraw_coins,
    "cancel withdrawal": Owner.cancel_withdrawal,
    "take back": Owner.take_back,
    "exit": Owner.exit,
    "cancel exit": Owner.cancel_exit,
}
