"""Find what keeps a protection from taking its requested actions, before they are due.

The plan and each check of a running protection use the same list.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from keeper.common.abi import calldata
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, symbol_text
from keeper.margin.marks import Rate, Unpriced
from keeper.settings.network import ChainSpec, Token
from keeper.trader.account.state import MarginAccountState, PerpPosition
from keeper.trader.account.statement import Missing, Statement
from keeper.trader.account.stopped_markets import stop_warning
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection
from keeper.trader.intents.steps import MonitorStep
from keeper.trader.vault.settler import lacks_gas
from keeper.trader.venue.feed_checks import wind_down_text

_LEAST_DEPOSIT_UUSD = PPM
"""A smaller rest of a wallet or of the budget protects nothing."""


@dataclass(frozen=True, slots=True)
class ActionObstacle:
    """Why an action cannot be taken. Without `is_blocking`, it is late or another one remains."""

    cause: str
    text: str
    is_blocking: bool


@dataclass(frozen=True, slots=True)
class DepositSource:
    """A token in the wallet that counts as collateral.

    Its `rate` values it: µUSD = amount · price / divisor. The rate's `weight` is the share of that
    value, in ppm, that counts.
    """

    chain: ChainSpec
    token: Token
    amount: int
    rate: Rate

    @property
    def value_uusd(self) -> int:
        """The value of the whole amount."""
        return self.amount * self.rate.price // self.rate.divisor


def deposit_sources(connection: Connection, inputs: Statement) -> list[DepositSource]:
    """Return the wallet's tokens that can raise the health, smallest haircut first."""
    sources = []
    for balance in inputs.state.balances:
        chain = connection.chain(balance.chain)
        token = connection.token(chain, balance.token)
        try:
            rate = inputs.engine.marks.rate(
                Leg(chain.id, chain.vault, token.asset, LegKind.COLLATERAL, 1)
            )
        except Unpriced:
            continue
        if balance.wallet and rate.weight:
            sources.append(DepositSource(chain, token, balance.wallet, rate))
    return sorted(sources, key=lambda source: -source.rate.weight)


def obstacles(connection: Connection, step: MonitorStep, inputs: Statement) -> list[ActionObstacle]:
    """Return everything that would keep a protection from acting now."""
    closes = _closable(step, inputs.state)
    found = list(_for_health(connection, step, inputs))
    if connection.wallet is None and connection.signer is None:
        found.append(
            ActionObstacle("key", "the client has no key or wallet, so it can only read", True)
        )
    if text := _gas_warning(connection, step, inputs.state, closes):
        found.append(ActionObstacle("gas", text, True))
    if text := wind_down_text(connection, inputs):
        found.append(ActionObstacle("stopped feed", text, False))
    return found + [
        ActionObstacle(f"{held.market} on {held.chain}", text, False)
        for held in closes
        if (text := stop_warning(connection, connection.chain(held.chain), held.market))
    ]


def _closable(step: MonitorStep, state: MarginAccountState) -> list[PerpPosition]:
    terms = step.terms
    has_no_other_job = terms.floor_ppm == PPM and not terms.exits
    if terms.reduce or has_no_other_job:
        return list(state.positions)
    exits = step.open_exits.positions(state) if step.open_exits else []
    hedged = hedged_positions(state) if terms.closes_other_side else []
    return [held for held in state.positions if held in exits or held in hedged]


def hedged_positions(state: MarginAccountState) -> list[PerpPosition]:
    """Return the positions in the markets in which the account is both long and short."""
    sides = {(held.market, held.size > 0) for held in state.positions}
    return [held for held in state.positions if (held.market, held.size < 0) in sides]


def _for_health(
    connection: Connection, step: MonitorStep, inputs: Statement
) -> Iterator[ActionObstacle]:
    """Yield the obstacles to deposits and reductions. They block if neither action remains."""
    terms, deposited = step.terms, step.progress.deposited_uusd
    is_spent = bool(deposited) and terms.budget_uusd - deposited < _LEAST_DEPOSIT_UUSD
    has_budget = bool(terms.budget_uusd) and not is_spent
    no_deposit = _deposit_warning(connection, inputs) if has_budget else ""
    can_reduce = terms.reduce and inputs.confirmed() is not None
    if terms.reduce and not can_reduce:
        cause = inputs.unknown.get(Missing.CONFIRMATION) or inputs.silence
        text = "NOTHING IS REDUCED until two keepers answer, because only they see bitcoin"
        yield ActionObstacle("confirmation", f"{text}: {cause}", bool(no_deposit) or not has_budget)
    if no_deposit:
        yield ActionObstacle("wallet", f"NOTHING IS DEPOSITED: {no_deposit}", not can_reduce)
    if is_spent and not terms.reduce:  # the protection has done all that was asked
        yield ActionObstacle("budget", "the budget is spent, so nothing more is deposited", False)


def _deposit_warning(connection: Connection, inputs: Statement) -> str:
    """Return why no token can be deposited. A transfer of one unit needs no approval."""
    refusals = []
    for source in deposit_sources(connection, inputs):
        if source.value_uusd < _LEAST_DEPOSIT_UUSD:
            continue
        chain = source.chain.id
        transfer = calldata("transfer(address,uint256)", inputs.vaults[chain][-1], 1)
        try:
            connection.call(chain, source.token.address, transfer)
        except RefusedError:
            name = symbol_text(source.token.asset)
            refusals.append(f"{name} on chain {chain} refuses a transfer to the vault")
        else:
            return ""
    return "; ".join(refusals) or "the wallet has no token that counts as collateral"


def _gas_warning(
    connection: Connection, step: MonitorStep, state: MarginAccountState, closes: list[PerpPosition]
) -> str:
    """Name the chains on which an action lacks gas. A deposit needs it on only one chain."""
    venues = {position.chain for position in closes}
    lacking = {chain for chain in venues if lacks_gas(connection, chain, "trade")}
    if step.terms.budget_uusd > step.progress.deposited_uusd:
        funded = {balance.chain for balance in state.balances if balance.wallet}
        if all(lacks_gas(connection, chain, "deposit") for chain in funded):
            lacking |= funded
    return "; ".join(
        f"the wallet has too little native token for gas on chain {chain}"
        for chain in sorted(lacking)
    )
