"""Build a trader's statement from legs, without chains."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from keeper.common.legs import Leg, LegKind
from keeper.common.units import symbol_text
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET
from keeper.trader.account.newest import Newest
from keeper.trader.account.recent import Events
from keeper.trader.account.sealed import SealedState, balance_key
from keeper.trader.account.state import MarginAccountState, PerpPosition
from keeper.trader.account.statement import Statement, continued
from keeper.trader.connection.session import Connection
from tests.support.models.clearing import (
    E8,
    ETH,
    NETWORK,
    UNIT,
    USD,
    USDC,
    WETH,
    A,
    B,
    address,
    chain_spec,
)
from tests.support.models.slow_finality import main_parameters

PARAMETERS = main_parameters(960)


def cash(dollars: int) -> Leg:
    return Leg(A, address(A, "Vault"), USDC, LegKind.COLLATERAL, dollars * USD)


def ether(coins: int) -> Leg:
    return Leg(A, address(A, "Vault"), WETH, LegKind.COLLATERAL, coins * 10**18)


def position(coins: int) -> Leg:
    return Leg(B, address(B, "Perps"), ETH, LegKind.PERP, coins * UNIT, -2_000 * coins * USD)


def unsettled(dollars: int) -> Leg:
    return Leg(B, address(B, "Vault"), ETH, LegKind.PERP, 0, dollars * USD)


def connection_to(version: int = 5) -> Connection:
    """Return a connection without endpoints to chains that take 16 minutes to finality."""
    chains = tuple(replace(chain_spec(chain, version), finality_depth=480) for chain in (A, B))
    spec = replace(NETWORK, chains=chains, parameters=PARAMETERS.encode(), rule_set=RULE_SET)
    return Connection(spec, {}, bytes(20), None)


def statement_of(
    newest: Sequence[Leg],
    final: Sequence[Leg] | None = None,
    *,
    version: int = 5,
    realised: int = 0,
    parameters: Parameters = PARAMETERS,
    events: Events | None = None,
    **sealed: Any,
) -> Statement:
    """Return a statement at an ether price of $2,000. `realised` dollars are above the cut."""
    positions = tuple(
        PerpPosition(leg.chain, symbol_text(leg.market), 8, leg.size, 2_000 * E8, 0)
        for leg in newest
        if leg.kind is LegKind.PERP
    )
    heads = Newest(
        MarginAccountState(bytes(32), (), positions, (), None, None, None, None),
        feeds={},
        prices={USDC: E8, ETH: 2_000 * E8, WETH: 2_000 * E8},
        ages={A: 960, B: 960},
        vaults={chain: [address(chain, "Vault")] for chain in (A, B)},
        venues=[(chain, address(chain, "Perps")) for chain in (A, B)],
        legs=list(newest),
        funding={(leg.chain, leg.venue, leg.market): leg.funding for leg in newest},
        realised={B: realised * USD},
    )
    legs = tuple(newest if final is None else final)
    balances = {balance_key(leg): leg.size for leg in legs if leg.kind is LegKind.COLLATERAL}
    source = replace(SealedState("", {A: 10, B: 10}, legs, balances, {B: 0}, parameters), **sealed)
    return continued(
        connection_to(version),
        heads,
        source,
        events=events or {},
        with_requests=events is not None,
    )
