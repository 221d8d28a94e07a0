"""Repay a loan with the keeper's tokens on the loan's chain."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial

from keeper.bridges.known import chain_name
from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import Call
from keeper.common.abi import calldata
from keeper.common.units import USD, ChainId
from keeper.guard.loans import funding
from keeper.guard.port import FundingSource, Phase, RescueProgress
from keeper.guard.rescue import Rescue, RescueMethod, reserve_id
from keeper.guard.sources.keeper_funds import KeeperFunds, for_debt
from keeper.guard.sources.port import Debt, GuardedLoan, LendingReading, SourceOffer, SourceServices
from keeper.venues.loans import repay_helper
from keeper.venues.loans.market import LendingMarket
from keeper.venues.loans.position import TokenPosition

_PREFIX = "repay "


def repay_id(token: bytes) -> str:
    """Return the id of the source that repays a token. It is stored with each rescue."""
    return _PREFIX + token.hex()


class OwnFunds(KeeperFunds):
    """Repays through `ConditionalRepay` once that is deployed, and until then at the market."""

    def __init__(self, services: SourceServices) -> None:
        super().__init__(services)
        self._unpaid: dict[ChainId, list[Rescue]] = {}
        """The open rescues that the last reading does not show as paid."""

    def owns(self, rescue: Rescue) -> bool:
        """Return whether a rescue repays with the keeper's tokens."""
        return rescue.source.startswith(_PREFIX)

    def reads(self, markets: Mapping[bytes, LendingMarket], debts: Collection[Debt]) -> list[Call]:
        """Return the allowances of the markets and of the helper."""
        return [
            self._allowance_read(token, spender)
            for token, contract in debts
            for spender in (contract, repay_helper.helper_address())
        ]

    def _allowance_read(self, token: bytes, spender: bytes) -> Call:
        return Call(token, calldata("allowance(address,address)", self.balances.account, spender))

    def offers(self, loan: GuardedLoan, reading: LendingReading) -> Iterator[SourceOffer]:
        """Yield an offer for each of a loan's debts."""
        for debt in loan.position.debts:
            key = self, debt.token, debt.blocked_reason
            offer = reading.shared(key, partial(self._offer, debt, reading))
            yield self.simulated(for_debt(offer, debt), loan, reading)

    def _offer(self, debt: TokenPosition, reading: LendingReading) -> SourceOffer:
        balances, chain = self.balances, reading.chain
        gas, place = balances.gas.with_approval(chain, CallKind.REPAYMENT), chain_name(chain)
        held, name = reading.funds.tokens.get(debt.token, 0), f"{debt.symbol} on {place}"
        unusable = funding.blocked_text(debt) or funding.missing_gas(balances, chain)
        if debt.value_of(self.free_units(chain, debt.token, held, ())) < USD <= debt.value_of(held):
            reserved = f"the keeper's {name} is reserved for standby duties, fills or transfers"
            unusable = unusable or reserved
        terms = FundingSource(
            RescueMethod.REPAY, repay_id(debt.token), name, funding.UNLIMITED, reading.seconds,
            fixed_cost=balances.gas_cost(chain, gas),
            crash_surcharge=balances.crash_surcharge(chain, gas), unusable=unusable,
        )  # fmt: skip
        return self.offer(terms, chain, debt.token, debt)

    def follow(self, progress: dict[bytes, RescueProgress], reading: LendingReading) -> None:
        """Note the rescues that may still spend an allowance."""
        self._unpaid[reading.chain] = [
            entry.rescue
            for entry in progress.values()
            if not entry.debited and entry.phase is not Phase.FAILED
        ]

    def build(self, draft: Rescue, reading: LendingReading, earlier: Sequence[Rescue]) -> Rescue:
        """Return a repayment, with the approvals that it needs."""
        loan, chain = reading.loans[draft.account], reading.chain
        debt = next(one for one in loan.position.debts if repay_id(one.token) == draft.source)
        free = self.free_units(chain, debt.token, reading.funds.tokens.get(debt.token, 0), earlier)
        units = min(funding.units_to_repay(debt, draft.amount), free)
        if units <= 0:
            raise ValueError(f"no {debt.symbol} is left")
        repay = partial(loan.market.repay, loan.position.owner, debt)
        below_ppm = draft.below_ppm if reading.has_repay_helper else None
        call, draft = repay(units, below_ppm), draft.changed(token=debt.token, units=units)
        output = reading.outputs.get(self._allowance_read(debt.token, call.to), b"")
        allowance = int.from_bytes(output[:32], "big")
        if self.is_retry(draft, debt.value_of(allowance)):
            amount = draft.amount if units <= allowance else debt.value_of(allowance)
            units, is_part = min(units, allowance), draft.partial or amount < draft.amount
            retry = repay(units, below_ppm)
            return draft.changed(sends=(retry,), amount=amount, units=units, partial=is_part)
        # The repay helper pulls only from its caller, so one approval can serve all repayments. The
        # venue's own contract, which a plug-in's market always uses, gets the exact amount.
        is_exact = bool(draft.approval) or call.to != repay_helper.helper_address()
        unpaid = *self._unpaid.get(chain, ()), *earlier
        others = [other for other in unpaid if other.reserve == reserve_id(chain, debt.token)]
        if is_exact:
            covered = allowance == units and not others
        else:
            covered = allowance > funding.UNLIMITED // 2 and not any(o.approval for o in others)
        new_allowance = units if is_exact else funding.UNLIMITED
        approvals = [] if covered else funding.approvals(call, debt.token, allowance, new_allowance)
        return draft.changed(sends=(*approvals, call), approval=draft.id if is_exact else b"")
