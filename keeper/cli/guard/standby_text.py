"""Format standby orders and their quotes, as text and as JSON."""

from dataclasses import asdict
from typing import Any

from eth_utils.address import to_checksum_address

from keeper.cli.common.output import print_rows
from keeper.common.amounts import dollars, format_units
from keeper.common.formatting import chain_name, count, duration, gas, percent, ratio, utc_time
from keeper.common.formulas.standby import owner_share
from keeper.common.units import symbol_text
from keeper.contracts.standby import StandbyProgress, StandbyTerms
from keeper.settings.network import Token
from keeper.trader import Client, LockedOrder, Release, StandbyQuote
from keeper.trader.standby.evidence import UNKNOWABLE
from keeper.trader.standby.quote import MORPHO_NOTE, LoanReading

Rows = list[tuple[str, str]]


def _amount(units: int, asset: Token) -> str:
    return f"{format_units(units, asset.decimals)} {symbol_text(asset.asset)}"


def _loan_rows(terms: StandbyTerms, asset: Token, loan: LoanReading | None, budget: int) -> Rows:
    place = f"{to_checksum_address(terms.borrower)} on {chain_name(terms.loan_chain)}"
    if loan is None or not loan.whole_debt:
        return [("loan", f"{place}: {'unknown' if loan is None else 'no debt'}")]
    covered, alone = (percent(loan.covered_fall_ppm(amount)) for amount in (budget, 0))
    fall = f"a gradual price fall of {covered}, if every rescue is made; without the order, {alone}"
    return [
        ("loan", f"{place} owes {_amount(loan.debt, asset)}, health {ratio(loan.health_ppm)}"),
        ("covered", fall),
    ]


def _rescue_text(terms: StandbyTerms) -> str:
    return (
        f"below health {ratio(terms.below_ppm)}, back to {ratio(terms.target_ppm)}, within"
        f" {duration(terms.window)}, for a fee of {terms.fee_ppm / 10_000:g} %"
    )


def quote_rows(client: Client, quote: StandbyQuote) -> Rows:
    """Return a quote for reading."""
    terms, asset = quote.terms, quote.asset
    shares = f" in shares of {to_checksum_address(terms.token)}" if terms.holds_shares else ""
    share = gas(owner_share(terms.penalty), client.connection.spec.hub)
    return [
        *_loan_rows(terms, asset, quote.loan, terms.budget),
        ("rescue", _rescue_text(terms)),
        ("budget", _amount(terms.budget, asset)),
        ("premium", f"at most {_amount(terms.premium, asset)} a day"),
        ("penalty", f"{dollars(quote.penalty_uusd)} for a miss; the owner gets at most {share}"),
        ("lock", f"{_amount(quote.value, asset)}{shares} on {chain_name(terms.funding_chain)}"),
        ("until", f"{utc_time(terms.until)}; `cancel` returns the rest at any time"),
        ("without keepers", f"the rest stays locked until {utc_time(terms.escape_at)}"),
        *(("note", note) for note in quote.notes),
        *(("PROBLEM", problem) for problem in quote.problems),
    ]


def quote_json(quote: StandbyQuote) -> dict[str, Any]:
    """Return a quote with its amounts in their smallest units."""
    return asdict(quote) | {"asset": symbol_text(quote.asset.asset)}


def order_json(order: LockedOrder) -> dict[str, Any]:
    """Return an order with its amounts in their smallest units."""
    return asdict(order) | {
        "asset": symbol_text(order.asset.asset),
        "not_known": UNKNOWABLE if order.state == "on_duty" else "",
        "duties": [duty.json() for duty in order.duties],
        "results": [result.json() for result in order.results],
    }


def _evidence_rows(order: LockedOrder) -> Rows:
    rows, chain = [], order.terms.loan_chain
    if cover := order.cover:
        duties = count(cover.duties, "duty", "duties")
        funds = (
            f"{to_checksum_address(cover.account)} holds {_amount(cover.balance, order.asset)} and"
            f" {gas(cover.gas_wei, chain)} at block {cover.block:,}; its"
            f" {duties} can take {_amount(cover.required, order.asset)}"
        )
        rows += [("keeper's funds", funds), ("not known", UNKNOWABLE)]
    return rows + ([("committee", order.committee.text)] if order.committee else [])


def print_order(client: Client, order: LockedOrder) -> None:
    """Print an order, beginning with who is on duty."""
    terms, asset, progress = order.terms, order.asset, order.progress or StandbyProgress()
    rows = [("state", order.detail), *(("WARNING", warning) for warning in order.warnings)]
    for duty in order.duties if order.is_active else ():
        bond = f"{gas(duty.bond_wei, client.connection.spec.hub)} ({dollars(duty.penalty_uusd)})"
        period = f"from {utc_time(duty.start)} to {utc_time(duty.end)}"
        price = f"a bond of {bond}, a premium of {_amount(duty.premium, asset)}"
        rows.append(("duty", f"{to_checksum_address(duty.keeper)} {period}: {price}"))
    rows += [
        ("missed", f"by {result.keeper}; the owner gets {dollars(result.compensation_uusd)}")
        for result in order.results
        if result.outcome == "missed"
    ]
    left = terms.budget - progress.filled if order.is_active else 0
    repaid = "an unknown part" if order.progress is None else _amount(progress.filled, asset)
    lock = "shares" if terms.holds_shares else _amount(order.balance.remaining, asset)
    rows += [
        *_evidence_rows(order),
        *_loan_rows(terms, asset, order.loan, left + progress.held),
        ("rescue", _rescue_text(terms)),
        ("repaid", f"{repaid} of {_amount(terms.budget, asset)}"),
        ("paid to keepers", f"{_amount(order.balance.claimed, asset)}, with fees and premiums"),
    ]
    if not order.balance.closed:
        place = chain_name(terms.funding_chain)
        rows.append(("lock", f"{lock} on {place}, until {utc_time(terms.until)}"))
    if order.is_active and any(terms.market):
        rows.append(("note", MORPHO_NOTE))
    print_rows(f"Standby order {order.id[:10]}", rows)


def compensation_line(client: Client, wei: int) -> str:
    """Return the advice to claim penalties."""
    amount = gas(wei, client.connection.spec.hub)
    return f"penalties of {amount} wait for the owner; run `keeper guard standby claim`"


def release_rows(release: Release) -> Rows:
    """Return the end of an order for reading."""
    returned = "not yet: the keepers wait until the cancellation is final"
    if release.returned is not None:
        returned = (
            f"{release.returned:,} units of the vault's shares"
            if release.token is None
            else _amount(release.returned, release.token)
        )
    return [("order", release.order), ("transaction", release.transaction), ("returned", returned)]
