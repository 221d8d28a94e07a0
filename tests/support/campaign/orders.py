"""The campaign's order auctions: founders bid rebates, and the winner delivers or does not."""

from collections import Counter
from typing import TYPE_CHECKING

from coincurve import PrivateKey

from keeper.common.abi import word
from keeper.contracts.order import GaslessOrder, OnchainOrder, OrderTerms, resolve
from keeper.snapshot.competition.bids import PAYEE_PREFIX, Bid
from keeper.snapshot.competition.order_state import OrderAward
from tests.support.campaign.chains import HOUR
from tests.support.campaign.committee import FOUNDERS
from tests.support.campaign.invariants import require
from tests.support.campaign.network import ModelledNetwork
from tests.support.contracts import NETWORK, USD

if TYPE_CHECKING:
    from tests.support.campaign.moves import Campaign

USER, SIGNER = "ordering user", "signing user"
PAID_S = 3 * HOUR
"""Deadline of a rebate while no breaker or halt holds it back."""
ENDINGS = ("deliver", "deliver", "miss", "outsider")


def _funded_terms(
    run: ModelledNetwork, at: int, to: int, user: str, output_amount: int, *, spread: int
) -> OrderTerms:
    """Give a user an order's input, approve it, and return the order's terms."""
    input_amount = output_amount + spread
    env, other = run.chains[at].env, run.chains[to].env
    run.send(at, "DevToken", "mint", env.actor(user), input_amount)
    run.send(at, "DevToken", "approve", env.at["Intents"], input_amount, sender=user)
    output = (
        word(other.at["DevToken"]),
        output_amount,
        word(other.actor("recipient")),
        bytes(32),
    )
    return OrderTerms(
        env.at["DevToken"], input_amount, *output, other.chain, word(other.at["Intents"])
    )


def open_order(
    run: ModelledNetwork, at: int, to: int, user: str, output_amount: int, *, spread: int
) -> tuple[bytes, bytes]:
    """Open an order from one chain to another; return its id and origin data."""
    env, order = run.chains[at].env, _funded_terms(run, at, to, user, output_amount, spread=spread)
    call = OnchainOrder(env.now + 6 * HOUR, order.encode())
    nonce = env.call("Intents", "nonces", env.actor(user)).value
    place = (NETWORK, env.chain, env.at["Intents"])
    resolved = resolve(*place, user=env.actor(user), nonce=nonce, order=call)
    struct = (call.fill_deadline, call.order_data_type, call.order_data)
    assert not run.send(at, "Intents", "open", struct, sender=user)
    return resolved.order_id, resolved.fill_instructions[0].origin_data


def fill_order(
    run: ModelledNetwork, at: int, filler: str, order: bytes, data: bytes, amount: int
) -> str:
    """Fill an order with new dollars; return why that failed, or an empty string."""
    env = run.chains[at].env
    run.send(at, "DevToken", "mint", env.actor(filler), amount)
    run.send(at, "DevToken", "approve", env.at["Intents"], amount, sender=filler)
    return run.send(at, "Intents", "fill", order, data, word(env.actor(filler)), sender=filler)


class Orders:
    """`move` plays one auction. The rebates and locks are counted apart from the rules."""

    def __init__(self, run: Campaign) -> None:
        self.run = run
        self.forfeited = Counter[str]()
        """Founder → the locks of the awards that it chose not to deliver."""
        self.owed, self.owed_since, self.funded = 0, run.now, False
        self.rebates: dict[bytes, int] = {}
        """Order → the rebate that its filler owes."""
        self.waived = {0}
        """The totals that may stay unpaid: every sum of the rebates of stolen orders."""

    def stolen(self, order: bytes) -> None:
        """Record a forged settlement. It ends an award unless the rules have seen the fill."""
        rebate = self.rebates.pop(order, 0)
        self.waived |= {total + rebate for total in self.waived}

    @property
    def _from_input(self) -> bool:
        return self.run.network.chains[0].version >= 4

    @property
    def paid(self) -> int:
        """The rebates that the user got, from the orders' inputs or in its margin account."""
        run = self.run
        if not self._from_input:
            return sum(run.balance(at, run.id(USER)) for at in range(2))
        return sum(chain.rebated for chain in run.chains)

    def _award(self, order: bytes) -> OrderAward | None:
        return next(
            (award for award in self.run.auctions.orders.awards if award.task.order == order), None
        )

    def move(self, at: int, actor: str, ending: str = "") -> None:
        """Open an order on a chain, auction it, and end it in one of the `ENDINGS`."""
        run, draw = self.run, self.run.random
        if any(chain.halted for chain in run.chains):
            return
        for name in () if self.funded else FOUNDERS:
            run.fund(draw.randrange(2), run.id(name), 2_000 * USD)
        self.funded, output_amount = True, draw.randint(100, 3_000) * USD
        order, data = open_order(run, at, 1 - at, USER, output_amount, spread=30 * USD)
        run.let_pass(24)
        run.let_pass(max(chain.final_s for chain in run.chains) + 24)
        bids = {name: draw.randint(1, 20) * USD for name in draw.sample(FOUNDERS, 3)}
        award = self._auction(order, bids)
        if award is None:
            return  # a breaker or a committee change has prevented it
        run.counts["orders awarded"] += 1
        ending = ending or draw.choice(ENDINGS)
        if ending == "miss":
            self.forfeited[run.council.bonded[award.keeper]] += award.lock
            while (award := self._award(order)) is not None and not award.turn:
                run.let_pass(8 if run.now <= award.until else 200)
            if award is None:
                return
        name = "passer-by" if ending == "outsider" else run.council.bonded[award.keeper]
        refused = fill_order(run, 1 - at, name, order, data, output_amount)
        require(not refused, "service", f"the fill of an awarded order was refused: {refused}")
        if ending != "outsider" or self._from_input:
            rebate = award.ranks[award.turn].rebate
            bid = bids[run.council.bonded[award.keeper]]
            require(rebate <= bid, "rebates", f"the rebate is {rebate}, the bid {bid}")
            self.owed, self.owed_since = self.owed + rebate, run.now
            self.rebates[order] = rebate
        while self._award(order) is not None and run.now <= award.until:
            run.let_pass(8)  # without views in the window, the winner would be excused anyway

    def fill_signed(self, at: int, actor: str) -> None:
        """Open an order that its user has signed, and fill it before any auction."""
        run, env = self.run, self.run.chains[at].env
        if any(chain.halted for chain in run.chains):
            return
        run.counts["signed orders"] += 1
        nonce, amount = run.counts["signed orders"], run.random.randint(100, 3_000) * USD
        filler, settler, user = f"filler {nonce}", env.at["Intents"], env.actor(SIGNER)
        terms = _funded_terms(run, at, 1 - at, SIGNER, amount, spread=USD).encode()
        times = env.now + 60, env.now + 6 * HOUR
        signed = GaslessOrder(settler, user, nonce, env.chain, *times, terms)
        signature = PrivateKey(env.key(SIGNER)).sign_recoverable(signed.digest(), hasher=None)
        struct = (settler, user, nonce, env.chain, *times, signed.order_data_type, terms)
        args = struct, signature[:64] + bytes([27 + signature[64]]), b""
        is_refused = [bool(run.send(at, "Intents", "openFor", *args)) for _ in range(2)]
        require(is_refused == [False, True], "service", "a signed order must open exactly once")
        place, order = (NETWORK, env.chain, settler), OnchainOrder(times[1], terms)
        resolved = resolve(*place, user=user, nonce=nonce, order=order, open_deadline=times[0])
        data = resolved.fill_instructions[0].origin_data
        refused = fill_order(run, 1 - at, filler, resolved.order_id, data, amount)
        require(not refused, "service", f"the fill of a signed order was refused: {refused}")
        since = run.now
        while not (paid := run.wallet(at, filler)):
            waited = run.now - max(since, run.calm_since)
            require(waited <= PAID_S, "service", f"{filler} is unpaid after {waited} s")
            run.let_pass(600)
        require(paid == amount + USD, "service", f"{filler} got {paid} for {amount}")

    def _auction(self, order: bytes, bids: dict[str, int]) -> OrderAward | None:
        if all(task.order != order for task in self.run.auctions.orders.tasks):
            return None
        return self._award(order) if self.bid(order, bids) else None

    def bid(self, order: bytes, bids: dict[str, int]) -> bool:
        """Commit to founders' rebates and reveal them; return whether a round was open."""
        hub = self.run.chains[0].env
        payees = {name: Bid(PAYEE_PREFIX + hub.actor(name), 0) for name in bids}
        return self.run.bid({name: [Bid(order, bids[name]), payees[name]] for name in bids})

    def check(self) -> None:
        """Check that the user gets every rebate in time, and never more."""
        run = self.run
        if not self.funded:
            return
        paid = self.paid
        require(paid <= self.owed, "rebates", f"the user got {paid} of {self.owed}")
        waited = run.now - max(self.owed_since, run.calm_since, run.alive_since)
        settled = self.owed - paid in self.waived
        require(settled or waited <= PAID_S, "rebates", f"{paid} of {self.owed} is paid")
