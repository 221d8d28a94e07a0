"""The world in which `run`, `sweep` and `compare` judge a policy.

A profit depends more on the world than on the policy: one weak rival and an unlimited bond multiply
it by twenty. The default is therefore the network that a newcomer would join. It has two members
with the default policy, bonds of 1 ETH, a real chain's gas, and a path that reveals no low.
"""

from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from pathlib import Path

from msgspec.structs import replace

from policies.api import DEBT, Kind, legs_of
from policies.backtest.assumptions import WITH_GAS
from policies.backtest.network_terms import TERMS, bond_value
from policies.backtest.rival_policies import MAX_RIVAL_POLICIES, RivalPolicy, built_in_rival
from policies.backtest.rivals import CROWD, Rival, read_rivals
from policies.backtest.routing.flow import ONLY_ON_ORDERS, RoutingOptions
from policies.backtest.trial import Settings, load
from policies.data.convert import NeededPrices
from policies.data.series import ReadOptions
from policies.data.sources import Opening, as_record
from policies.records.format import ACCOUNTS_SOURCE_KEY, head_of
from policies.sandbox.discovery import describe, spec_of

MEMBER_POLICY = "pacing"
NETWORK_RIVALS = (built_in_rival(MEMBER_POLICY),) * 2
STANDALONE_RIVALS = (built_in_rival("closer"),) * 2
BOND = bond_value(1)
CHAIN = "base"
NO_CHAIN = "none"
"""Selects constant gas and depth."""
MIXED = "mixed"
"""As `rivals`, it lets each of many worlds draw its own."""
ON_ORDERS = (Kind.ROUTING, Kind.FILLING)
_USUAL = Settings()


@dataclass(frozen=True, slots=True)
class WorldOptions:
    """A user's changes to the default world.

    Args:
        against: the rival policies, instead of the default ones.
        settings: the simulator's settings. Without a bond or a chain, the default ones apply.
        rivals: simulated rivals instead of the default ones: `one` fixed bidder, a `crowd` of three
            that vary, or a JSON file. With `mixed`, each of many worlds draws rivals and bonds.
        unlimited_bond: bid without bonds, on loans as well as on perps.
        usual_chain: the chain whose gas applies if `settings` names none.
        random_path: draw the path inside each candle. A record has its own.
        accounts: a number of random accounts, or a file of accounts; 0: the source's.
        opening: the number of accounts, their seed and the tick length for a price file.
        how: resolves ambiguities of a file.
        data: the folder with the files of real days; empty: the current one.
        orders: for routing and filling policies, which are judged on orders.
    """

    against: Sequence[str] | str = ()
    settings: Settings = _USUAL
    rivals: str = ""
    unlimited_bond: bool = False
    usual_chain: str = CHAIN
    random_path: bool = True
    accounts: int | Path | str = 0
    opening: Opening | None = None
    how: ReadOptions = field(default_factory=ReadOptions)
    data: Path | str = ""
    orders: RoutingOptions = field(default_factory=RoutingOptions)

    @property
    def rival_names(self) -> Sequence[str]:
        """The policies of `against`."""
        return [self.against] if isinstance(self.against, str) else self.against

    def as_record(self, source: Path | str, needed: NeededPrices) -> AbstractContextManager[Path]:
        """Return a context with a source's record; see `sources.as_record`.

        Raises:
            ValueError: the rivals are `mixed`.
        """
        if self.rivals == MIXED:
            raise ValueError(f"`{MIXED}` rivals need many worlds, and {source} is one")
        path_seed = self.settings.seed if self.random_path else None
        return as_record(
            source, self.how, self.opening, self.data, self.accounts, path_seed, needed
        )

    def settings_for(self, kind: Kind, record: Path) -> Settings:
        """Return the simulator's settings for a kind of policy on a record of prices.

        Raises:
            LookupError: there is no such rival.
            OSError: the file of rivals cannot be read.
            ValueError: an option is invalid, or has no effect on this kind or beside another.
        """
        if self.orders != RoutingOptions():
            raise ValueError(ONLY_ON_ORDERS)
        if str(self.accounts) != "0" and kind is Kind.HEDGING:
            raise ValueError(f"{kind} policies use your own funds and see no accounts")
        chain = self.settings.chain or (self.usual_chain if kind in WITH_GAS else "")
        settings = replace(
            self.settings,
            kind=kind,
            chain="" if chain == NO_CHAIN else chain,
            bond=self._bond(kind, record),
        )
        settings.costs()  # refuses an unknown chain
        _check_bond(settings)
        return self._with_rivals(settings)

    def check_on_orders(self, kind: Kind) -> None:
        """Refuse the options that have no effect on orders.

        Raises:
            ValueError: one is given.
        """
        bonds = self.unlimited_bond, self.settings.bond, self.settings.rival_bond
        if any(bonds) or self._simulated_rivals() is not None or str(self.accounts) != "0":
            raise ValueError(
                f"{kind} policies are judged on orders; omit the options for accounts and bonds,"
                " and --rivals"
            )

    def check_recorded(self, name: str) -> None:
        """Refuse the options that would replace what a node has recorded.

        Raises:
            ValueError: one is given.
        """
        settings = self.settings
        if settings.chain or settings.gas_wei or settings.crash_gas_wei:
            raise ValueError(f"{name} holds the gas prices that its node saw; omit --chain")
        if self.against:
            raise ValueError(f"{name} holds the bids of the real rivals; omit --against")
        if settings.signals:
            raise ValueError(f"{name} holds the signals that its node saw; omit --signals")
        if settings.bond:
            raise ValueError(f"{name} holds the bonds that its node saw; omit --bond")

    def _bond(self, kind: Kind, record: Path) -> int:
        """Return the bond. Loans are liquidated outside a network, with own funds and no bond."""
        given = self.settings
        if self.unlimited_bond and given.bond:
            raise ValueError("--unlimited-bond excludes --bond")
        if given.bond or self.unlimited_bond or kind is not Kind.LIQUIDATION:
            return given.bond
        return 0 if given.funds or given.delay != _USUAL.delay or _has_own_loans(record) else BOND

    def _simulated_rivals(self) -> tuple[Rival, ...] | None:
        """Return the simulated rivals, or None if the user has not chosen any."""
        share_ppm = self.settings.rival_ppm
        if self.settings.rivals or self.rivals == MIXED:
            return self.settings.rivals
        if not self.rivals and share_ppm == _USUAL.rival_ppm:
            return None
        return read_rivals(self.rivals) or ((Rival("rival", share_ppm),) if share_ppm else ())

    def _with_rivals(self, settings: Settings) -> Settings:
        against = (*settings.against, *_rival_policies(self.rival_names, settings.kind))
        simulated = self._simulated_rivals()
        if self.rivals == MIXED and (against or settings.kind is not Kind.LIQUIDATION):
            raise ValueError(f"`{MIXED}` rivals are for liquidation policies without --against")
        if simulated is None and not against:
            if settings.kind is Kind.LIQUIDATION:
                against = NETWORK_RIVALS if settings.bond else STANDALONE_RIVALS
            else:
                simulated = CROWD
        return replace(settings, against=against, rivals=simulated or (), rival_ppm=0)


def _has_own_loans(record: Path) -> bool:
    if ACCOUNTS_SOURCE_KEY not in head_of(record):
        return False
    return any(leg.kind == DEBT for account in load(record)[0].accounts for leg in legs_of(account))


def _rival_policies(names: Sequence[str], kind: Kind) -> list[RivalPolicy]:
    if len(names) > MAX_RIVAL_POLICIES:
        raise ValueError(f"--against takes at most {MAX_RIVAL_POLICIES} policies, not {len(names)}")
    if not all(isinstance(name, str) for name in names):
        raise ValueError("a rival policy needs a name, such as FILE.py:Class")
    specs = [spec_of(name) for name in names]
    kinds = {kind.value, *(describe(target)["kind"] for target in {spec.target for spec in specs})}
    if specs and (others := kinds - {Kind.LIQUIDATION, Kind.OBSERVER}):
        raise ValueError(f"--against is for liquidation policies, not for {min(others)} policies")
    return [RivalPolicy(spec.name, spec.target, dict(spec.config)) for spec in specs]


def _check_bond(settings: Settings) -> None:
    """Refuse settings that have no effect with a bond, or none without one."""
    if not settings.bond:
        if settings.rival_bond or settings.finality_s != _USUAL.finality_s:
            raise ValueError("--finality and --rival-bond need a bond, and this world has none")
        return
    if settings.kind is not Kind.LIQUIDATION:
        raise ValueError(f"--bond is for liquidation policies, not for {settings.kind} policies")
    if min(settings.bond, settings.rival_bond or settings.bond) < TERMS.lock_minimum:
        raise ValueError(f"a bond must cover the smallest lock, {TERMS.lock_minimum:,} µUSD")
    if settings.finality_s < 0:
        raise ValueError(f"the finality must not be negative, but is {settings.finality_s} s")
    if settings.funds or settings.delay != _USUAL.delay:
        raise ValueError(
            "with --bond, a winner needs no funds and has a fixed delay; omit --funds and --delay"
        )
