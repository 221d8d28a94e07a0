"""Read loans on Aave v3 and Morpho Blue as margin accounts for `keeper portfolio`, without a cache.

An account's surplus is its equity less its maintenance margin. A `section` is a venue's settings,
with the addresses of its contracts: `data` is Aave's pool data provider, and `blue` is Morpho Blue.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from decimal import Decimal
from itertools import compress, islice
from typing import Any

from keeper.chain.port import Call, Chain
from keeper.chain.reads import read
from keeper.common.abi import address, calldata, decode_output
from keeper.common.text import printable
from keeper.common.units import PPM
from keeper.guard.position import TokenPosition
from keeper.venues.margin_account import ONE, ZERO, MarginAccount, MarginHolding
from keeper.venues.morpho_blue import calls as morpho
from keeper.venues.tokens import decode_symbol, price_read, symbol_read
from keeper.venues.underlyings import underlying_of

_GAS_LIMIT = 3_000_000


def loan_account(
    venue: str,
    name: str,
    collaterals: Sequence[TokenPosition],
    debts: Sequence[TokenPosition],
) -> MarginAccount:
    """Return a loan as a margin account whose surplus is zero at a health factor of 1."""

    def holding(part: TokenPosition, kind: str) -> MarginHolding:
        size, price = Decimal(part.amount).scaleb(-part.decimals), Decimal(part.price).scaleb(-8)
        size, rate = (
            (-size, ZERO) if kind == "debt" else (size, ONE - Decimal(part.threshold_ppm) / PPM)
        )
        # The last field holds the margin tiers, each as (maintenance rate, deduction): the
        # maintenance margin is |value| · rate − deduction.
        return MarginHolding(
            part.symbol, underlying_of(part.symbol)[0], size, price, kind, ((rate, ZERO),)
        )

    holdings = [holding(part, "collateral") for part in collaterals]
    holdings += [holding(part, "debt") for part in debts]
    equity = sum((holding.value for holding in holdings), ZERO)
    return MarginAccount(venue, name, tuple(holdings), equity, can_be_liquidated=bool(debts))


async def _outputs(chain: Chain, calls: Sequence[Call]) -> tuple[list[bytes], int]:
    reading = await read(chain, calls, gas=_GAS_LIMIT)
    return [result.output if result.ok else b"" for result in reading.results], reading.timestamp


def _words(output: bytes, count: int, call_name: str) -> list[int]:
    if len(output) < 32 * count:
        raise ValueError(
            f"{call_name} failed; check the endpoint's chain and the contract's address"
        )
    return [int.from_bytes(output[at : at + 32], "big") for at in range(0, 32 * count, 32)]


def _symbol(output: bytes, token: bytes) -> str:
    return printable(decode_symbol(output)) or "0x" + token.hex()[:8]


async def read_aave(
    chain: Chain, section: Mapping[str, Any], venue: str, owner: bytes
) -> list[MarginAccount]:
    """Return an owner's loan in an Aave v3 pool, and its supplied assets that are not collateral.

    That takes two round trips, or three for an owner who has only such assets.

    Raises:
        RemoteFault: the chain cannot be read.
        ValueError: the contracts do not answer as Aave's.
    """
    pool, data, oracle = (bytes.fromhex(section[key][2:]) for key in ("pool", "data", "oracle"))
    totals_read = Call(pool, calldata("getUserAccountData(address)", owner))
    (listed, totals), _ = await _outputs(
        chain, [Call(pool, calldata("getReservesList()")), totals_read]
    )
    has_loan = any(_words(totals, 2, "getUserAccountData of the pool"))
    tokens, calls = (
        [address(listed_token) for listed_token in decode_output(("address[]",), listed)[0]],
        [totals_read],
    )

    def held_read(token: bytes) -> Call:
        return Call(data, calldata("getUserReserveData(address,address)", token, owner))

    if not has_loan:  # the usual case in most pools, so ask public endpoints for little
        rows, _ = await _outputs(chain, [held_read(token) for token in tokens])
        used = (any(_words(row, 3, "getUserReserveData")) for row in rows)
        if not (tokens := list(compress(tokens, used))):
            return []
    for token in tokens:
        calls += [
            held_read(token),
            Call(data, calldata("getReserveConfigurationData(address)", token)),
            price_read(oracle, token),
            symbol_read(token),
        ]
    (totals, *rest), _ = await _outputs(chain, calls)
    outputs, enabled_collateral, debts, supplied_only = iter(rest), [], [], []
    for token in tokens:
        user_reserve, terms, price, name = islice(outputs, 4)
        supplied, stable, variable, *_, enabled = _words(user_reserve, 9, "getUserReserveData")
        if not (supplied or stable or variable):
            continue
        decimals, _, threshold_bps = _words(terms, 3, "getReserveConfigurationData")
        facts, (usd,) = (token, _symbol(name, token), decimals), _words(price, 1, "getAssetPrice")
        if supplied and enabled:
            enabled_collateral.append(TokenPosition(*facts, supplied, usd, threshold_bps * 100))
        elif supplied:
            supplied_only.append(TokenPosition(*facts, supplied, usd))
        if stable or variable:
            debts.append(TokenPosition(*facts, stable + variable, usd))
    # An efficiency mode raises the thresholds. The pool reports their true weighted average.
    average = _words(totals, 4, "getUserAccountData of the pool")[3] * 100
    value = max(sum(part.value for part in enabled_collateral), 1)
    emode_increase_ppm = (
        average - sum(part.value * part.threshold_ppm for part in enabled_collateral) // value
    )
    collaterals = [
        TokenPosition(
            p.token, p.symbol, p.decimals, p.amount, p.price, p.threshold_ppm + emode_increase_ppm
        )
        for p in enabled_collateral
    ]
    accounts = [loan_account(venue, "loan", collaterals, debts)] if collaterals or debts else []
    if supplied_only:
        balance = loan_account(venue, "supplied", supplied_only, ())
        holdings = tuple(replace(holding, kind="spot") for holding in balance.holdings)
        accounts.append(replace(balance, holdings=holdings))
    return accounts


async def read_morpho(
    chain: Chain, section: Mapping[str, Any], venue: str, owner: bytes, markets: Sequence[bytes]
) -> list[MarginAccount]:
    """Return an owner's loans in some markets of Morpho Blue, in two round trips.

    Raises:
        RemoteFault: the chain cannot be read.
        ValueError: a market does not exist, or a price is missing.
    """
    blue, oracle = (bytes.fromhex(section[key][2:]) for key in ("blue", "oracle"))
    calls = []
    for market in markets:
        totals_read = Call(blue, calldata("market(bytes32)", market))
        calls += [
            morpho.params_read(blue, market),
            morpho.position_read(blue, market, owner),
            totals_read,
        ]
    outputs = iter((await _outputs(chain, calls))[0] if calls else ())
    used, calls = [], []
    for market in markets:
        raw_params, raw_position, totals = islice(outputs, 3)
        if not any(raw_params):
            raise ValueError(
                f"0x{market.hex()} is not a market of Morpho Blue at {section['blue']}"
            )
        params, position = (
            morpho.decode_market_params(market, raw_params),
            morpho.decode_position(raw_position),
        )
        if position.shares or position.collateral:
            used.append((params, position, totals))
            # Read the collateral's oracle price and the borrow rate.
            calls += [morpho.state_reads(blue, params)[1], morpho.rate_read(params, totals)]
            for token in (params.loan, params.collateral):
                calls += [symbol_read(token), Call(token, calldata("decimals()"))]
            calls.append(price_read(oracle, params.loan))
    rest, now_s = await _outputs(chain, calls) if calls else ([], 0)
    outputs, accounts = iter(rest), []
    for params, position, totals in used:
        price, rate, loan_name, loan_decimals_output, name, decimals_output, loan_usd = islice(
            outputs, 7
        )
        (loan_decimals,), (decimals,) = (
            _words(output, 1, "decimals") for output in (loan_decimals_output, decimals_output)
        )
        symbol, pool = (
            _symbol(loan_name, params.loan),
            morpho.decode_market_state((totals, price, rate), now_s),
        )
        # Without an oracle price, a dollar stablecoin (it has no underlying) counts as $1.
        usd = int.from_bytes(loan_usd[:32], "big") or (0 if underlying_of(symbol)[0] else 10**8)
        if not usd or not pool.price:
            raise ValueError(f"there is no dollar price for market 0x{params.id.hex()} ({symbol})")
        debt = TokenPosition(params.loan, symbol, loan_decimals, pool.owed(position.shares), usd)
        collateral = TokenPosition(
            params.collateral, _symbol(name, params.collateral), decimals, position.collateral,
            pool.price * 10**decimals * usd // (morpho.PRICE_SCALE * 10**loan_decimals),
            params.lltv * PPM // morpho.WAD,
        )  # fmt: skip
        label = "0x" + params.id.hex()[:8]
        accounts.append(loan_account(venue, label, [collateral], [debt] if debt.amount else []))
    return accounts
