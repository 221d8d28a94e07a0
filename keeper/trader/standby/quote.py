"""Turn a borrower's choices into the terms of a standby order, and check them on both chains."""

from dataclasses import dataclass, replace
from itertools import count

from keeper.common.amounts import format_units
from keeper.common.chains.facts import FACTS, crash_refusal
from keeper.common.errors import ConfigError
from keeper.common.hex_input import read_address, read_bytes
from keeper.common.units import PPM, PRICE_DECIMALS, ceil_div, symbol_text
from keeper.contracts import standby
from keeper.contracts.records.events import unsigned
from keeper.contracts.standby import StandbyTerms
from keeper.settings.network import ChainSpec, Token
from keeper.snapshot.clock import TURN_BLOCKS
from keeper.trader.account.newest import prices
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection
from keeper.venues import deployments

CONTRACT = "Standby"
PREMIUM_PPM, LEAST_PREMIUM = 110, 100_000
"""The default premium of a day: this share of the budget (4 % a year), plus these µUSD."""
PENALTY_PPM = 50_000
"""The default penalty as a share of the budget: about the bonus of a liquidation of that size."""
WINDOW_BLOCKS = 5
"""The default window leaves a keeper this many blocks, so that keepers can afford the duty."""
MIN_TRIGGER_PPM = 1_020_000
"""Below this trigger, one ordinary price update can take a loan from above it to below 1."""
_HOUR_S = 3_600
_WAD = 10**18
_CONTRACT_KEYS = {"aave_v3": "pool", "morpho_blue": "blue"}
MORPHO_NOTE = (
    "only keepers that list this Morpho market bid for the duty, or rescue; members enforce the"
    " duty only if they list it too, so a keeper that fails may pay no penalty"
)


@dataclass(frozen=True, slots=True)
class LoanReading:
    """A loan as the contract reads it. `debt` is that in the order's token.

    `whole_debt` has the same unit, and includes the debts in other tokens.
    """

    health_ppm: int
    debt: int
    whole_debt: int

    def covered_fall_ppm(self, budget: int) -> int:
        """Return the gradual fall of the collateral's price that repayments of `budget` survive."""
        if not self.whole_debt or not self.health_ppm:
            return 0
        left = self.whole_debt - min(budget, self.debt)
        return max(0, PPM - ceil_div(left * PPM * PPM, self.health_ppm * self.whole_debt))


@dataclass(frozen=True, slots=True)
class StandbyQuote:
    """An order that is not locked yet.

    Args:
        id: the order's id.
        terms: its terms.
        asset: the token of the budget on the funding chain.
        amount: the units of `terms.token` that the lock takes from the wallet.
        value: the same in the asset. The unclaimed part is returned.
        price_uusd: of one whole token of the asset.
        penalty_uusd: the keeper's loss for a miss. The owner gets half of `terms.penalty`, which is
            less for a large budget.
        loan: the loan now.
        problems: why the order would not be locked or would get no keeper; empty if none is known.
        notes: further facts that the owner should know.
        bidders: the keepers whose free bond covers the order; None if that is unknown.
    """

    id: str
    terms: StandbyTerms
    asset: Token
    amount: int
    value: int
    price_uusd: int
    penalty_uusd: int
    loan: LoanReading
    problems: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    bidders: int | None = None

    def uusd(self, units: int) -> int:
        """Return the value of an amount of the asset, rounded up."""
        return ceil_div(units * self.price_uusd, 10**self.asset.decimals)


def parse_venue(connection: Connection, text: str) -> tuple[ChainSpec, bytes, bytes]:
    """Return the chain, contract and market of KIND@PLACE or CHAIN:ADDRESS, with any /0xMARKET.

    Raises:
        ConfigError: the text names no Aave pool or Morpho market on a chain of the network.
    """
    place, _, market = (part.strip() for part in text.partition("/"))
    chain, colon, address = place.partition(":")
    if not colon:
        section = deployments.section_of(place.lower())
        if section["kind"] not in _CONTRACT_KEYS or ("blue" in section) != bool(market):
            raise ConfigError(
                f"{text!r} is neither an Aave v3 pool nor a market of Morpho Blue",
                where="--venue",
                remedy="write aave_v3@base, morpho_blue@base/0xMARKET or CHAIN:0xPOOL",
            )
        chain, address = section["chain"], section[_CONTRACT_KEYS[section["kind"]]]
    try:
        contract, market_id = read_address(address), read_bytes(market, 32) if market else bytes(32)
    except ValueError as error:
        raise ConfigError(str(error), where="--venue") from None
    return connection.chain(chain), contract, market_id


def funding_chain(connection: Connection, loan_chain: ChainSpec, name: str) -> ChainSpec:
    """Return the chain on which the wallet holds most of a token; the loan's own only at last."""
    holdings = [
        (connection.token_balance(chain.id, token), chain.id != loan_chain.id, chain.id)
        for chain in connection.chains
        if chain.contract(CONTRACT) is not None
        for token in chain.tokens
        if symbol_text(token.asset) == name
    ]
    return connection.chain(max(holdings)[2])


def price_uusd(connection: Connection, token: Token) -> int:
    """Return the price of one whole token.

    It is rounded to three digits, so that a repeated command usually has the same terms.

    Raises:
        ConfigError: none of the network's feeds has its price.
    """
    price: int = prices(connection).get(token.asset, 0) * PPM // 10**PRICE_DECIMALS
    if not price:
        name = symbol_text(token.asset)
        raise ConfigError(f"the network's feeds have no price of {name}", where="TOKEN")
    return round(price, 3 - len(str(price)))


def default_window_s(chain: ChainSpec) -> int:
    """Return the time that a keeper gets for a fill on a chain."""
    block_s = FACTS[chain.id].block_s if chain.id in FACTS else 0
    return max(standby.MIN_WINDOW_S, round(WINDOW_BLOCKS * block_s))


def end_of(now: int, duration_s: int) -> int:
    """Return an order's end. It is a whole hour, so that a repeated command has the same terms."""
    return ceil_div(now + duration_s, _HOUR_S) * _HOUR_S


def read_loan(connection: Connection, terms: StandbyTerms) -> LoanReading:
    """Return the loan of an order.

    Raises:
        ConfigError: the venue does not report such a loan.
    """
    contract = connection.address(connection.chain(terms.loan_chain), CONTRACT)
    try:
        return connection.read_struct(
            terms.loan_chain, contract, standby.loan_data(terms), _loan_of
        )
    except RefusedError as error:
        raise ConfigError(
            f"0x{terms.venue.hex()} is no lending venue, or does not lend the order's token",
            where=f"chain {terms.loan_chain}",
            remedy="check --venue and TOKEN",
        ) from error


def _loan_of(words: bytes) -> LoanReading:
    if len(words) < 3 * 32:
        raise ValueError("the result is too short")
    health, debt, whole = (unsigned(words, at) for at in range(3))
    return LoanReading(health * PPM // _WAD, debt, whole)


def read_balance(connection: Connection, chain: ChainSpec, order: bytes) -> standby.LockBalance:
    """Return the state of a lock."""
    contract = connection.address(chain, CONTRACT)
    return connection.read_struct(
        chain.id, contract, standby.balance_data(order), standby.LockBalance.decode
    )


def quote_of(
    connection: Connection, terms: StandbyTerms, now: int, price: int, penalty_uusd: int
) -> StandbyQuote:
    """Complete the terms with their smallest fill and an unused id, and check them.

    Raises:
        ConfigError: the contract would not accept the terms.
    """
    source, target = connection.chain(terms.funding_chain), connection.chain(terms.loan_chain)
    asset = connection.token(source, "0x" + terms.asset.hex())
    least = max(
        connection.read_word(chain.id, connection.address(chain, CONTRACT), "minimum(address)", at)
        for chain, at in ((source, terms.asset), (target, terms.debt_token))
    )
    terms = replace(terms, minimum=max(least, ceil_div(terms.budget, standby.MAX_FILLS)))
    if terms.budget < least:
        raise ConfigError(
            f"the budget must be at least {format_units(least, asset.decimals)}", where="BUDGET"
        )
    if not terms.fits(connection.spec):
        raise ConfigError("the token has different decimals on the two chains", where="--source")
    if fault := terms.fault(now):
        raise ConfigError(fault)
    for salt in count():
        terms = replace(terms, salt=salt.to_bytes(32, "big"))
        if not any(read_balance(connection, source, terms.id(connection.spec.id)).owner):
            break
    value = terms.required_value(now - now % _HOUR_S)
    amount = _shares_for(connection, terms, value) if terms.holds_shares else value
    loan, name = read_loan(connection, terms), symbol_text(asset.asset)
    held = connection.read_word(source.id, terms.token, "balanceOf(address)", terms.owner)
    problems, notes = [], []
    if not loan.debt:
        problems.append(f"the borrower owes no {name} at this venue, and a rescue repays only that")
    elif loan.health_ppm < terms.below_ppm:
        notes.append("the loan is below the trigger, so a rescue follows once the lock is final")
    if terms.below_ppm < MIN_TRIGGER_PPM:
        problems.append(
            f"with a trigger below {MIN_TRIGGER_PPM / PPM}, one price update can make the loan"
            " liquidatable before any rescue"
        )
    if held < amount:
        worth = format_units(value * held // amount, asset.decimals)
        problems.append(
            f"the lock needs {format_units(value, asset.decimals)} {name} on chain {source.id},"
            f" and the wallet holds {worth}"
        )
    if target.id in FACTS and terms.window < (least_s := TURN_BLOCKS * FACTS[target.id].block_s):
        problems.append(f"a window below {least_s:g} s gets no duty on the loan's chain")
    if cause := crash_refusal(target.id, standby.FILL_GAS, connection.head(target.id).base_fee):
        problems.append(
            "no keeper bids on the loan's chain, because endpoints would refuse a rescue in a"
            f" crash: {cause}"
        )
    if any(terms.market):
        notes.append(MORPHO_NOTE)
    if terms.holds_shares:
        notes.append("only keepers whose policy lists this vault bid for the duty")
    order = "0x" + terms.id(connection.spec.id).hex()
    return StandbyQuote(
        order, terms, asset, amount, value, price, penalty_uusd, loan, tuple(problems), tuple(notes)
    )


def _shares_for(connection: Connection, terms: StandbyTerms, value: int) -> int:
    """Return the fewest shares of the order's vault that are worth `value`."""
    chain, vault = terms.funding_chain, terms.token
    try:
        if connection.read_word(chain, vault, "asset()") == int.from_bytes(terms.asset):
            return connection.read_word(chain, vault, "convertToShares(uint256)", value) + 1
    except RefusedError, ConfigError:
        pass
    raise ConfigError(
        f"0x{vault.hex()} is not an ERC-4626 vault of 0x{terms.asset.hex()} on chain {chain}",
        where="--vault",
        remedy="check the address, and name its chain with --source",
    )
