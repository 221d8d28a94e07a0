"""Transfer: what was won and lost at a venue becomes tokens, wherever the collateral is.

    unsettled < 0 ── loser's vaults ───▶ house     settlement asset first, then others less haircut
                  └─ its gains elsewhere           the house takes over what other houses owe it
                  └─ insurance ────────▶ house     once the loser will never have anything more
                  └─ its lenders                   once insurance is empty
                  └─ shared loss                   once they have nothing: pro rata on profits
    unsettled > 0 ── house ────────────▶ winner    never more than the house holds

So insurance pays for an account only what it lost over all venues together. Who holds a position,
has credit for one, or is being paid may still have something: its loss waits.

Results are netted over a window of ticks. A transfer counts for the amount it clears, rounded
against who pays, and moves two entries of the ledger by opposite amounts
(keeper/contracts/records/ledger.py).
Tokens in flight are counted as gone for whoever pays, so nothing is promised twice.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cached_property

from keeper.common.legs import LegKind
from keeper.common.units import PPM
from keeper.contracts.leaves import TRANSFER
from keeper.contracts.records.ledger import Key, LossLedger, PendingTransfer, decode
from keeper.contracts.records.positions import (
    LEDGER_STATE,
    SystemAccount,
    house_account,
    pot_account,
    system_account,
    system_accounts,
    unsettled,
)
from keeper.margin.adl import pro_rata
from keeper.margin.breaker import Action
from keeper.margin.engine import Engine
from keeper.margin.marks import Unpriced
from keeper.settings.network import SECONDS, ChainSpec
from keeper.snapshot import clock
from keeper.snapshot.bounds import drawn, room
from keeper.snapshot.breaker_levels import stopped
from keeper.snapshot.clearing import pool_credit
from keeper.snapshot.clearing.balances import (
    VaultBalance,
    VaultBalances,
    available,
    paying_amount,
    paying_value,
)
from keeper.snapshot.clearing.outstanding import living_limits, taken_tokens
from keeper.snapshot.clearing.recovery import recovered
from keeper.snapshot.decisions import Context, Decision, DecisionRule

MAX_PER_VIEW = 96
"""Transfers of one view: a fifth of what a proposal may carry, so no other rule is starved."""


@dataclass(frozen=True, slots=True)
class Movement:
    """Tokens of one purse to another account, and the µUSD that it clears for `debtor`."""

    purse: VaultBalance
    to: bytes
    amount: int
    value: int
    entries: tuple[tuple[Key, int], ...]


@dataclass(frozen=True, slots=True)
class TransferRule(DecisionRule):
    """Clears realised results; its state is the ledger."""

    name: str = LEDGER_STATE

    def initial(self) -> bytes:
        """Return the state before the first view."""
        return LossLedger().encode()

    def derive(self, context: Context, state: bytes) -> tuple[bytes, tuple[Decision, ...]]:
        """Return the next ledger, the transfers of this view, and what houses may lose."""
        ledger = decode(state).advance(context.tables, context.clocks).book(recovered(context))
        window = context.tick // context.parameters.clearing.netting_ticks
        cursed = any(stopped(context, Action.SIGN, chain) for chain in context.cut)
        if window <= ledger.window or cursed:  # nobody's loss is shared while a purse is unsure
            return ledger.encode(), ()
        most = room(context, "Transfer", MAX_PER_VIEW)
        purses = available(context, taken_tokens(context.outstanding))
        made, ledger, worths = pool_credit.lend(context, ledger, purses)
        venues = [spec for spec, _ in context.seen_chains() if spec.contract("Perps") is not None]
        for spec in drawn(context, venues, lambda one: one.id.to_bytes(8, "big")):
            worth = worths.get(spec.id)
            venue = Clearing(context, spec, ledger, purses, most - len(made), worth)
            decisions, ledger = venue.clear()
            made += decisions
        ledger = replace(ledger, window=window)
        return ledger.encode(), tuple(sorted(made, key=lambda decision: decision.order))


class Clearing:
    """One venue's netting in one view.

    Invariants: no purse pays more than it holds after what is in flight; every movement's entries
    sum to zero.
    """

    def __init__(
        self,
        context: Context,
        spec: ChainSpec,
        ledger: LossLedger,
        purses: VaultBalances,
        room: int,
        worth: int | None,
    ) -> None:
        self.context, self.spec, self.ledger, self.purses = context, spec, ledger, purses
        self.room, self.worth = room, worth
        self.limits = living_limits(context, context.outstanding)
        self.house = house_account(context.network, spec.id)
        self.insurance = system_account(context.network, SystemAccount.INSURANCE)

    def clear(self) -> tuple[list[Decision], LossLedger]:
        """Return the transfers, and the ledger with them pending."""
        venue = self.spec.contract("Perps")
        if venue is None:
            return [], self.ledger
        apart = {self.house, pot_account(self.context.network, venue)}
        least = self.context.parameters.clearing.transfer_minimum
        due = {
            account: amount
            for account, amount in due_at(self.context, self.spec, self.ledger).items()
            if account not in apart and abs(amount) >= least
        }
        made, shares = list[Decision](), self._shares(due)
        for account in drawn(self.context, due, bytes):  # where there is no room for all
            if due[account] < 0:
                made += self._issue(self._collect(venue, account, -due[account]))
            elif account in shares:
                made += self._issue(self._pay(venue, account, shares[account]))
        return made, self.ledger

    def _entries(self, venue: bytes, account: bytes, value: int) -> tuple[tuple[Key, int], ...]:
        """Return entries that settle `value` of the account against the house."""
        return (
            ((self.spec.id, venue, account), value),
            ((self.spec.id, venue, self.house), -value),
        )

    def _collect(self, venue: bytes, account: bytes, owed: int) -> Iterator[Movement]:
        """Yield payments of a loss: own collateral, then insurance, then the shared loss."""
        left = owed
        for movement in self._draw(venue, account, account, left):
            left -= movement.value
            yield movement
        if left == 0 or self._is_open(account) or self._can_pay_later(account):
            return
        if self.context.forgery.is_fresh(account, self.context.now_ms // 1000):
            return  # what a thief moved on is still to be seen, and comes back to it first
        left -= self._take_over(venue, account, left)
        if left == 0 or self._is_paid(account):
            return
        for movement in self._draw(venue, self.insurance, account, left):
            left -= movement.value
            yield movement
        if left and not self._can_pay_later(self.insurance):
            self._share_loss(venue, account, left)

    def _take_over(self, venue: bytes, account: bytes, owed: int) -> int:
        """Let the house have what other venues owe a loser; return the µUSD that this clears."""
        left = owed
        for spec in self.context.network.chains:
            at = spec.contract("Perps")
            if at is None or at == venue or spec.id not in self.context.tables:
                continue
            claim = min(left, due_at(self.context, spec, self.ledger).get(account, 0))
            if claim > 0:
                left -= claim
                there = (((spec.id, at, account), claim), ((spec.id, at, self.house), -claim))
                self.ledger = self.ledger.book((*there, *self._entries(venue, account, -claim)))
        return owed - left

    def _is_paid(self, account: bytes) -> bool:
        """Return whether a payment to an account is on its way, in a vault's queue included."""
        return any(
            key[2] == account and amount > 0
            for transfer in (*self.ledger.pending, *self.ledger.queued)
            for key, amount in transfer.entries
        )

    def _draw(self, venue: bytes, payer: bytes, account: bytes, owed: int) -> Iterator[Movement]:
        """Yield movements from a payer's purses to the house that clear a loss of `account`."""
        for purse in self.purses.of(payer, self.spec.id):
            if owed == 0:
                return
            amount, value = paying_amount(purse, owed)
            if value == 0:
                continue
            owed -= value
            yield Movement(purse, self.house, amount, value, self._entries(venue, account, -value))

    def _can_pay_later(self, account: bytes) -> bool:
        """Return whether an account holds something of worth, in flight or unpriced included."""
        assets = self.context.parameters.margin.asset_of
        for leg in self.context.legs.get(account, ()):
            if leg.kind is not LegKind.COLLATERAL or not leg.size:
                continue
            if leg.market in self.context.parameters.clearing.settlement_assets:
                return True
            mark, asset = self.context.prices.get(leg.market), assets.get(leg.market)
            if asset is not None:
                price = mark.price_e8 if mark is not None else 0
                worth = leg.size * price * (PPM - asset.haircut_ppm)
                if price == 0 or worth >= PPM * 10 ** (asset.decimals + 2):
                    return True
        return False

    def _is_open(self, account: bytes) -> bool:
        """Return whether an account has a position, or credit for one: it may still win."""
        legs = self.context.legs.get(account, ())
        if any(leg.size and leg.kind is LegKind.PERP for leg in legs):
            return True
        return any(self.limits.get(account, {}).values())

    def _share_loss(self, venue: bytes, account: bytes, loss: int) -> None:
        """Book a loss that nobody can pay against the house, as far as its worth goes.

        What is left, and all of it where houses have no lenders, is the venue's profits', pro rata.
        """
        if self.worth is not None:
            borne = max(0, min(loss, self.worth + loss))  # its worth is without this loss already
            self.ledger = self.ledger.book(self._entries(venue, account, -borne))
            self.worth, loss = self.worth + loss - borne, loss - borne
        elif self.context.network.generation == SECONDS:
            return  # a price is in doubt: nobody knows yet what the house is worth
        if not loss:
            return
        profits = self._profits()
        profits.pop(account, None)
        shares = pro_rata(loss, profits)
        shared = sum(shares.values())
        entries = [((self.spec.id, venue, account), -shared)]
        entries += [((self.spec.id, venue, who), share) for who, share in shares.items() if share]
        self.ledger = self.ledger.book(tuple(entries))

    def _profits(self) -> dict[bytes, int]:
        """Return account → profit at this venue, unrealised and unsettled together; no losses."""
        due = unsettled(self.spec, self.context.tables[self.spec.id], self.ledger)
        apart, found = system_accounts(self.context.network), {}
        for account in sorted(self._unrealised.keys() | due.keys()):
            gain = self._unrealised.get(account, 0)
            if account in apart or gain is None:
                continue
            if (profit := gain + due.get(account, 0)) > 0:
                found[account] = profit
        return found

    @cached_property
    def _unrealised(self) -> Mapping[bytes, int | None]:
        """Account → µUSD that its positions at this venue have won; None without a price."""
        engine: Engine = self.context.engine
        place = self.spec.id, self.spec.contract("Perps")
        found: dict[bytes, int | None] = {}
        for account, legs in self.context.legs.items():
            held = [
                leg for leg in legs if leg.kind is LegKind.PERP and (leg.chain, leg.venue) == place
            ]
            if held:
                try:
                    found[account] = engine.margin(engine.rows(held)).equity
                except Unpriced:
                    found[account] = None
        return found

    def _shares(self, due: Mapping[bytes, int]) -> dict[bytes, int]:
        """Return what winners get now, pro rata when the house holds too little for all."""
        held = sum(paying_value(purse) for purse in self.purses.of(self.house, self.spec.id))
        profits = {account: amount for account, amount in due.items() if amount > 0}
        return pro_rata(min(held, sum(profits.values())), profits)

    def _pay(self, venue: bytes, account: bytes, left: int) -> Iterator[Movement]:
        """Yield payments of a profit."""
        for purse in self.purses.of(self.house, self.spec.id, account):
            if left == 0:
                break
            amount, value = paying_amount(purse, left, to_owner=True)
            if value == 0:
                continue
            left -= value
            entries = self._entries(venue, account, value)
            yield Movement(purse, account, amount, value, entries)

    def _issue(self, movements: Iterable[Movement]) -> list[Decision]:
        """Return decisions for movements, taking their tokens and numbering them."""
        made = []
        for movement in movements:
            if self.room <= 0:
                break
            self.room -= 1
            self.purses.take(movement.purse, movement.amount)
            decision = self._decision(movement)
            pending = PendingTransfer(
                decision.leaf,
                decision.chain,
                decision.contract,
                decision.expiry,
                movement.entries,
            )
            self.ledger = replace(
                self.ledger,
                pending=(*self.ledger.pending, pending),
                nonce=self.ledger.nonce + 1,
            )
            made.append(decision)
        return made

    def _decision(self, movement: Movement) -> Decision:
        purse, nonce = movement.purse, self.ledger.nonce
        blocks = self.context.parameters.clearing.transfer_blocks
        expiry = clock.until(self.context, purse.chain, blocks)
        return self.context.decide(
            TRANSFER,
            purse.chain,
            purse.vault,
            key=nonce.to_bytes(8, "big"),
            fields=(purse.account, movement.to, purse.token, movement.amount, nonce, expiry),
            expiry=expiry,
            holds=((purse.account, movement.value),),
        )


def due_at(context: Context, spec: ChainSpec, ledger: LossLedger) -> dict[bytes, int]:
    """Return account → unsettled µUSD at a chain's venue that no transfer in flight clears."""
    due = unsettled(spec, context.tables[spec.id], ledger)
    for (chain, _, account), amount in ledger.in_flight().items():
        if chain == spec.id:
            due[account] = due.get(account, 0) - amount
    return due
