"""Plan a withdrawal to a chain: from that chain's vault first, and then from the others."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from keeper.common.amounts import dollars, parse_units, without_dollar_sign
from keeper.common.units import PPM, ChainId, symbol_text
from keeper.settings.network import ChainSpec, Token
from keeper.trader.account import arguments
from keeper.trader.account.figures import Statement
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.reader import find_token
from keeper.trader.connection.receiver import check_payment
from keeper.trader.connection.waits import waits_on
from keeper.trader.intents.intent import TraderIntent
from keeper.trader.intents.transfers.routing import MAX_FILL_UUSD, PricedRoute, TransferRouter
from keeper.trader.intents.withdrawal_parts import plan_withdrawal
from keeper.trader.plans.transfers import TransferPlanner, recipient_name
from keeper.trader.vault import balances as vault
from keeper.trader.vault.cash_out import staying_text, withdrawable
from keeper.trader.venue.trigger_review import danger_texts

_Transfers = Sequence[tuple[PricedRoute, int]]
"""Routes, each with the amount that it delivers."""
_ANY_AMOUNT = 2**256


class WithdrawalPlanner(TransferPlanner):
    """Builds an intent that takes tokens out of the account."""

    def withdraw(
        self, amount: str, name: str, destination: ChainSpec, to: bytes, within_s: int, fee: str
    ) -> TraderIntent:
        """Plan a withdrawal.

        The amount "all" is what can leave the destination's vault, and "max" the most that can
        arrive from all vaults. A percentage is a part of that most.
        """
        token = self.connection.token(destination, name)
        router = self._router(destination, token, to, within_s, fee)
        text = amount.strip().lower()
        part_ppm = PPM if text == "max" else "%" in text and arguments.percent_ppm(text, "AMOUNT")
        if text == "all":
            local, note = withdrawable(self.statement, destination.id, token)
            self.notes += filter(None, [note, *self._elsewhere_texts(router)])
            return self._plan(router, local, (), is_all=True)
        if part_ppm == PPM:
            local, transfers = self._most(router)
            if not (local or transfers):
                raise self._refusal(router)
            return self._plan(router, local, transfers, is_all=True)
        if part_ppm:
            if not (units := self._offer(router) * part_ppm // PPM):
                raise self._refusal(router)
        else:
            number = without_dollar_sign(amount, symbol_text(token.asset))
            units = parse_units(number, token.decimals, "AMOUNT")
        return self._plan(router, *self._split(router, units), is_all=False)

    def _origins(self, router: TransferRouter) -> list[ChainId]:
        """Return the other chains that can pay, the largest balance first."""
        name = symbol_text(router.token.asset)
        values = {
            chain.id: self._held(chain.id, token) / 10**token.decimals
            for chain in self.connection.chains
            if chain != router.destination and self._can_pay_from(chain)
            if (token := find_token(chain, name))
        }
        return sorted(filter(values.get, values), key=lambda chain: -values[chain])

    def _held(self, chain: ChainId, token: Token) -> int:
        balances = self.statement.balances(chain, symbol_text(token.asset))
        return max((leg.size for leg in balances), default=0)

    def _elsewhere_texts(self, router: TransferRouter) -> list[str]:
        name = symbol_text(router.token.asset)
        return [f"the {name} on chain {at} stays in the account" for at in self._origins(router)]

    def _limit(self, statement: Statement, chain: ChainId, token: Token, *, offer: bool) -> int:
        """Return what can leave a vault. An offer leaves a reserve, which a check does not."""
        if offer:
            return statement.withdrawable(chain, token.asset)
        if self.check:
            return vault.accepted_amount(statement, chain, token)
        return self._held(chain, token)

    def _funds(self, router: TransferRouter, local: int, *, offer: bool) -> Mapping[ChainId, int]:
        """Return what can leave each other vault, after `local` has left the destination's."""
        after, funds = self.statement, {}
        if local:
            after = vault.after_withdrawal(after, router.destination.id, router.token, local)
        for chain in self._origins(router):
            funds[chain] = self._limit(after, chain, router.token_on(chain), offer=offer)
            after = vault.after_withdrawal(after, chain, router.token_on(chain), funds[chain])
        return funds

    def _most(self, router: TransferRouter) -> tuple[int, _Transfers]:
        """Return the largest amount from the destination's vault, and the transfers of the rest."""
        local = self._limit(self.statement, router.destination.id, router.token, offer=True)
        funds = self._funds(router, local, offer=True)
        transfers, causes = router.collect(_ANY_AMOUNT, funds)
        kept = self._held(router.destination.id, router.token) - local
        for chain, free in funds.items():
            token = router.token_on(chain)
            kept += (
                (self._held(chain, token) - free) * 10**router.token.decimals // 10**token.decimals
            )
        router.notes += filter(None, [*causes, staying_text(self.statement, kept, router.token)])
        if causes and not (local or transfers):
            raise RefusedError("; ".join(causes))
        return local, transfers

    def _offer(self, router: TransferRouter) -> int:
        """Return the most that can arrive."""
        local, transfers = self._most(replace(router, notes=[]))
        return local + sum(part for _, part in transfers)

    def _split(self, router: TransferRouter, units: int) -> tuple[int, _Transfers]:
        """Return the part of an amount that the destination's vault pays, and the transfers."""
        place = self.statement, router.destination.id, router.token
        if units <= self._limit(*place, offer=False):
            return units, ()
        local = self._limit(*place, offer=self.check)
        transfers, causes = router.collect(units - local, self._funds(router, local, offer=False))
        if local + sum(part for _, part in transfers) < units:
            raise RefusedError("; ".join(causes)) if causes else self._refusal(router)
        self.notes += causes
        return local, transfers

    def _refusal(self, router: TransferRouter) -> RefusedError:
        token, most = router.token, self._offer(router)
        chains = router.destination.id, *self._origins(router)
        places = [(chain, router.token_on(chain)) for chain in chains]
        cause = f"after fees, the account's {symbol_text(token.asset)} on all chains covers"
        cause += " less" if most else " nothing"
        if any(self._limit(self.statement, *at, offer=True) < self._held(*at) for at in places):
            needs = vault.needed_text(self.statement)
            cause = f"{needs} need {'some' if most else 'all'} of this collateral"
        return vault.too_much(cause, most, token)

    def _plan(
        self, router: TransferRouter, local: int, transfers: _Transfers, *, is_all: bool
    ) -> TraderIntent:
        connection, destination, token = self.connection, router.destination, router.token
        after = self.statement
        if self.check:
            vault.refuse_dust(after)
        if local:
            self._add_withdrawal(destination, token, local, router.recipient, is_all=is_all)
            after = vault.after_withdrawal(after, destination.id, token, local)
        for route, part in transfers:
            origin, paying = connection.chain(route.origin), router.token_on(route.origin)
            self._add_withdrawal(origin, paying, route.max_input, connection.owner, is_all=False)
            after = vault.after_withdrawal(after, origin.id, paying, route.max_input)
            self._add_transfer(router, route, part)
            if not route.bridge and self._pricer.value(part, token) > MAX_FILL_UUSD:
                self.warn(
                    f"by default, keepers fill at most {dollars(MAX_FILL_UUSD)}, so the order may"
                    f" be refunded to your wallet on chain {origin.id}; try --via best"
                )
        for danger in danger_texts(after.after_requests()):
            self.warn(danger)
        self._add_lowered_credits(after)
        amount = vault.amount_text(local + sum(part for _, part in transfers), token)
        receiver = recipient_name(router.recipient)
        return self._finish(
            "withdraw", f"withdraw {amount} to {receiver} on chain {destination.id}"
        )

    def _add_lowered_credits(self, after: Statement) -> None:
        """Name the credits that are given back first, and add their wait to the first step."""
        first = ChainId(self.steps[0].chain)
        if venues := vault.credits_to_lower(after):
            self.notes += (f"unused credit on chain {at} is given back first" for at in venues)
            longest_s = max(
                waits_on(self.connection, at).close_to_cash_s for at in (first, *venues)
            )
            self.steps[0].expected_s += longest_s - waits_on(self.connection, first).decision_s

    def _add_withdrawal(
        self, chain: ChainSpec, token: Token, amount: int, receiver: bytes, *, is_all: bool
    ) -> None:
        check_payment(self.connection, receiver, chain.id)
        is_own = receiver == self.connection.owner
        text = (
            f"withdraw {vault.amount_text(amount, token)} from the vault on chain {chain.id}"
            f" to {'your wallet' if is_own else recipient_name(receiver)}"
        )
        plan = plan_withdrawal(self.connection, chain, token, amount, receiver, text, is_all=is_all)
        self.steps.append(plan.step)
        self.warn(plan.caution)
        self.notes += plan.notes
