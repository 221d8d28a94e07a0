"""Set up a backtest on orders: the flow, the keeper's other policy, and the rivals."""

from collections.abc import Sequence

from msgspec.structs import replace

from keeper.common.formatting import CHAINS as CHAIN_NAMES
from keeper.common.formatting import count
from policies.api import USD, Gas, Kind
from policies.backtest.costs import CHAINS, GWEI
from policies.backtest.parallel import Run
from policies.backtest.rival_policies import MAX_RIVAL_POLICIES, RivalPolicy
from policies.backtest.routing.flow import FILLER, ROUTER, OrderFlow, RoutingOptions
from policies.backtest.routing.home import read_keeper
from policies.backtest.trial import Settings
from policies.data import orders as order_data
from policies.data.orders import INVENTED_CHAINS, PastOrder
from policies.sandbox.discovery import describe, spec_of
from policies.sandbox.process import PolicySpec

FUNDS = 100_000 * USD
RIVALS, NO_RIVAL = ("filling",) * 3, "none"
_CHAIN_IDS = {"ethereum": 1, "optimism": 10, "polygon": 137, "base": 8453, "arbitrum": 42161}
_USUAL_CHAIN = "base"
"""A chain without gas prices of its own gets these."""


class OrderSetUp:
    """Everything in a backtest on orders but the orders and the tested policy.

    Args:
        options: the keeper.
        settings: the seed, the funds, the finality, and the gas of chains that have none built in.
        against: the rival fillers; none: `RIVALS`.

    Raises:
        LookupError: there is no such policy.
        OSError: the home cannot be read.
        ValueError: a setting is invalid, or a policy is of another kind.
    """

    def __init__(
        self, options: RoutingOptions, settings: Settings, against: Sequence[str] | str
    ) -> None:
        if settings.signals and options.file is None:
            raise ValueError("invented orders have no real dates, so --signals needs --orders")
        self._options, self.keeper = options, read_keeper(options.limits)
        self.settings = replace(settings, on_orders=True, funds=settings.funds or FUNDS)
        settings.costs()  # refuses an unknown chain
        names = [against] if isinstance(against, str) else list(against or RIVALS)
        if len(names) > MAX_RIVAL_POLICIES:
            raise ValueError(f"--against takes at most {MAX_RIVAL_POLICIES} policies")
        rivals = {name: _filler(name, "--against") for name in names if name != NO_RIVAL}
        self._rivals = [_as_other(rivals[name], "rival") for name in names if name in rivals]
        self.filler = self.keeper.policies.get(Kind.FILLING)
        if options.filling:
            self.filler = self.keeper.configured(
                _filler(options.filling, "--filling"), Kind.FILLING
            )

    def invent(self, seed: int, days: int) -> list[PastOrder]:
        """Return invented orders, between the first two chains of the keeper's bridge."""
        fee_ppm = order_data.FEE_PPM if self._options.fee_ppm is None else self._options.fee_ppm
        joined = (bridge.chains for bridge in self.keeper.bridges if len(bridge.chains) > 1)
        return order_data.invent(seed, days, fee_ppm, next(joined, INVENTED_CHAINS)[:2])

    def flow(self, orders: Sequence[PastOrder], everything: Sequence[PastOrder]) -> OrderFlow:
        """Return the flow of some orders. The keepers have funds on the chains of all of them."""
        chains = sorted({chain for one in everything for chain in (one.origin, one.destination)})
        gas = tuple(map(self._gas_of, chains))
        return OrderFlow(tuple(orders), gas, self.keeper.limits, self.keeper.bridges)

    def _gas_of(self, chain: int) -> Gas:
        name = next((name for name, known in _CHAIN_IDS.items() if known == chain), None)
        costs = self.settings.costs() or CHAINS[_USUAL_CHAIN]
        if name is not None and name != self.settings.chain.lower():
            costs = CHAINS[name]
        return Gas(chain, costs.calm_wei, costs.token_price)

    def run(self, spec: PolicySpec, kind: Kind, record: str = "") -> Run:
        """Return the run of a routing or filling policy beside the keeper's other one.

        Raises:
            ValueError: the keeper cannot run such a policy.
        """
        if kind is Kind.FILLING and self._options.filling:
            raise ValueError("--filling names the filler of a routing policy; omit it")
        if kind is Kind.ROUTING and self.filler is None:
            raise ValueError(
                f"{self._options.limits} runs no filling policy, so its routing serves no order;"
                ' add filling = "filling" to its [policies], or name one with --filling'
            )
        other = self._other(kind)
        own = [_as_other(other, FILLER if kind is Kind.ROUTING else ROUTER)] if other else []
        settings = replace(self.settings, kind=kind, against=(*own, *self._rivals))
        return Run(self.keeper.configured(spec, kind), settings, record)

    def _other(self, kind: Kind) -> PolicySpec | None:
        return self.filler if kind is Kind.ROUTING else self.keeper.policies.get(Kind.ROUTING)

    def headline(self, flow: OrderFlow, kind: Kind | None = None) -> str:
        """Return the words that name the keeper and its rivals."""
        parts = [f"{self.settings.funds // USD:,} USD on {', '.join(map(_name, flow.chains))}"]
        if kind is not None:
            other, does = self._other(kind), "filling" if kind is Kind.ROUTING else "routing"
            parts.append(f"{does} with `{other.name}`" if other else "no routing")
        if kind is not Kind.FILLING or self._other(kind):
            parts.append(
                " and ".join(dict.fromkeys(one.name for one in flow.bridges)) or "no bridge"
            )
        names = ", ".join(dict.fromkeys(f"`{rival.name}`" for rival in self._rivals))
        rivals = f"{count(len(self._rivals), 'rival')} with {names}, equal funds and no routing"
        parts.append(rivals if self._rivals else "no rival")
        parts += [self.settings.signals.describe()] if self.settings.signals else []
        return "; ".join((*parts, f"{self.settings.finality_s:,} s to finality"))

    def assumptions(self, flow: OrderFlow) -> tuple[str, ...]:
        """Return what the backtest assumes, in sentences."""
        limits = flow.limits
        gas = ", ".join(f"{row.price_wei / GWEI:g} gwei on {_name(row.chain)}" for row in flow.gas)
        fees = "".join(
            f" {one.name} never fails, and takes {one.fee_ppm / 10_000:g} %"
            + (f" and {one.fee_fixed / USD:g} USD." if one.fee_fixed else ".")
            for one in flow.bridges
        )
        return (
            "The funds start split evenly. Every bid arrives in time, every bond suffices, and no"
            " order is filled before it is final.",
            f"Gas costs {gas}.{fees}",
            f"Transfers are limited to {limits.transfer_usd:,} USD each, {limits.window_usd:,} USD"
            f" in {limits.window_s:,} s, and {limits.transfers} open ones of"
            f" {limits.exposure_usd:,} USD in all.",
            *self.keeper.notes,
        )


def _filler(name: str, option: str) -> PolicySpec:
    spec = spec_of(name)
    if (kind := describe(spec.target)["kind"]) != Kind.FILLING:
        raise ValueError(
            f"{option} takes a filling policy here, and {spec.name} is a {kind} policy"
        )
    return spec


def _as_other(spec: PolicySpec, role: str) -> RivalPolicy:
    return RivalPolicy(spec.name, spec.target, dict(spec.config), role)


def _name(chain: int) -> str:
    return CHAIN_NAMES[chain][0] if chain in CHAIN_NAMES else f"chain {chain}"
