"""Deposit USDC from an EVM chain into any Hyperliquid account, over CCTP with a hook.

    depositForBurnWithHook ─▶ Circle attests and forwards ─▶ CctpForwarder on HyperEVM ─▶ account

Circle's forwarding service delivers it, so the keeper needs no gas on HyperEVM. The forwarder is
also the only allowed caller, because a delivery by another caller would not run the hook. The guard
adds margin in this way. Sources:
developers.circle.com/cctp/transfer-usdc-from-ethereum-to-hypercore, and CctpForwarderHookData.sol
in github.com/circlefin/hyperevm-circle-contracts.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace
from decimal import Decimal
from functools import partial
from typing import TYPE_CHECKING

import trio

from keeper.bridges import known
from keeper.bridges.cctp.fees import BURN_LIMIT, FastAllowance, read_allowance
from keeper.bridges.cctp.message import FAST_THRESHOLD
from keeper.bridges.port import BridgeCall, LaneTerms
from keeper.bridges.services import Fetch, ServiceQuote
from keeper.chain.gas_estimates import CallKind
from keeper.common.abi import calldata, word
from keeper.common.errors import UnreachableError
from keeper.common.hex_input import read_address
from keeper.common.observed import Observed
from keeper.common.units import USD, ChainId, ppm_ceil, symbol
from keeper.guard.loans.directory import LendingVenues
from keeper.guard.margin.settings import StrictSection
from keeper.guard.port import FundingSource, Phase, RescueProgress, Reserve, SignedOrderStatus
from keeper.guard.rescue import GuardedAccount, Rescue, RescueMethod, reserve_id
from keeper.venues.loans.gas_reserve import GasNeed, transfer_gas
from keeper.venues.renewals import Renewals

if TYPE_CHECKING:
    from keeper.guard.orders.funding.deposits import OrderedDeposits
    from keeper.guard.orders.model import BridgeOrder

HYPEREVM_DOMAIN = 19
FORWARDER = bytes.fromhex("b21D281DEdb17AE5B501F6AA8256fe38C4e45757")
DEPOSIT = "depositForBurnWithHook(uint256,uint32,bytes32,address,bytes32,uint256,uint32,bytes)"
DEPOSIT_S = 40
"""An estimate: a fast transfer and its forwarding. Observed times replace it if they are longer."""
FORWARDING_S = 20
"""An estimate of the forwarding alone, which follows a standard transfer too."""
QUOTE_S, URGENT_QUOTE_S = 30, 15
"""The intervals between requests to Circle: usually, and in danger or while its fee is too high."""
FIRST_WAIT_S, TIMEOUT_S = 2, 10
"""A reading waits this long for the first request to Circle, which then continues beside it."""
QUOTE_KEPT_S = 600
"""A fee outlasts failed requests up to this age, because no deposit is possible without one."""
ALLOWANCE_KEPT_S = 75
"""An allowance outlasts failed requests up to this age, because a slow route raises the trigger."""
MAX_FEE_PPM, MAX_FORWARD_FEE, MIN_DEPOSIT = 2_000, 5 * USD, 10 * USD


class DepositOrigin(StrictSection, frozen=True):
    """CCTP on one chain: its domain, its TokenMessengerV2, and USDC."""

    domain: int
    messenger: str
    token: str

    def __post_init__(self) -> None:
        read_address(self.messenger)
        read_address(self.token)


def built_in_origins() -> dict[ChainId, DepositOrigin]:
    """Return the public chains with CCTP."""
    table = known.table()
    return {
        ChainId(int(chain)): DepositOrigin(
            row["cctp"]["domain"], table["cctp"]["messenger"], row["tokens"]["USDC"]
        )
        for chain, row in table["chains"].items()
        if "cctp" in row
    }


def hook_data(recipient: bytes) -> bytes:
    """Return the hook that asks Circle to forward a transfer to a recipient's first dex."""
    return (
        b"cctp-forward".ljust(24, b"\0") + bytes(4) + (24).to_bytes(4, "big") + recipient + bytes(4)
    )


def _may_use(account: GuardedAccount, chain: ChainId) -> bool:
    """Return whether an account may use the keeper's USDC on a chain."""
    return not account.sources or (chain, symbol("USDC")) in account.sources


@dataclass(frozen=True, slots=True)
class _Quote:
    fee_ppm: int = 0
    forward_fee: int = 0
    error: str = ""


class HookDeposits:
    """The deposit routes from all chains that have an endpoint.

    `service` is the URL of Circle's API. `evm` is the guard's part for loans, whose balances and
    transaction tracker the deposits share.
    """

    def __init__(
        self,
        origins: Mapping[ChainId, DepositOrigin],
        service: str,
        evm: LendingVenues,
        fetch: Fetch,
    ) -> None:
        self._origins = {chain: origin for chain, origin in origins.items() if chain in evm.chains}
        self._service, self._evm, self._fetch = service.rstrip("/"), evm, fetch
        self._fees = {
            chain: Observed(partial(self._read_fee, chain), QUOTE_KEPT_S, timeout_s=TIMEOUT_S)
            for chain in self._origins
        }
        self._allowance = Observed(self._read_allowance, ALLOWANCE_KEPT_S, timeout_s=TIMEOUT_S)
        self.renewals = Renewals()
        self._tokens = {
            chain: read_address(origin.token) for chain, origin in self._origins.items()
        }
        for chain, token in self._tokens.items():
            evm.balances.track(chain, token)
        self._ordered: OrderedDeposits | None = None

    def orders(self) -> OrderedDeposits | None:
        """Return the owners' bridge orders; None if the keeper has never had any order."""
        if (funding := self._evm.order_funding()) and self._ordered is None:
            from keeper.guard.orders.funding.deposits import OrderedDeposits

            funds = self._evm.balances.funds
            self._ordered = OrderedDeposits(
                funding,
                lambda chain: funds[chain].timestamp,
                lambda chain, units: self._transfer_quote(chain, units).seconds,
            )
        return self._ordered

    def _has_funds(self, chain: ChainId) -> bool:
        funding = self._evm.order_funding()
        ordered = (one.order.terms.chain for one in (funding.forwarded() if funding else ()))
        return bool(self._usdc_balance(chain)) or chain in ordered

    def _usdc_balance(self, chain: ChainId) -> int:
        balances, token = self._evm.balances, self._tokens[chain]
        held = balances.funds[chain].tokens.get(token, 0)
        return max(held - balances.reserved(chain).get(token, 0), 0)

    def reserves(self) -> dict[str, Reserve]:
        """Return the keeper's USDC by chain, and that of the owners' bridge orders."""
        ordered = self.orders()
        return (ordered.reserves() if ordered else {}) | {
            reserve_id(chain, token): Reserve(
                f"USDC on {known.chain_name(chain)}", self._usdc_balance(chain)
            )
            for chain, token in self._tokens.items()
        }

    async def refresh(self, *, urgent: bool) -> None:
        """Renew the allowance and the fees of chains with funds when due. It waits only briefly."""
        if urgent:
            self._evm.balances.poll_faster()
        refresh = partial(self.renewals.refresh, first_wait_s=FIRST_WAIT_S)
        funded = list(filter(self._has_funds, self._origins))
        async with trio.open_nursery() as nursery:
            for chain in funded:
                every_s = URGENT_QUOTE_S if self._quote(chain).error else QUOTE_S
                nursery.start_soon(refresh, self._fees[chain], every_s)
            if funded:
                nursery.start_soon(refresh, self._allowance, URGENT_QUOTE_S if urgent else QUOTE_S)

    async def _read_allowance(self) -> FastAllowance:
        if (allowance := await read_allowance(self._service, self._fetch)).error:
            raise UnreachableError(allowance.error)
        return allowance

    def _quote(self, chain: ChainId) -> _Quote:
        fee = self._fees[chain]
        return fee.value or _Quote(error=f"Circle's fee is unknown: {fee.problem}")

    def _transfer_quote(self, chain: ChainId, units: int) -> ServiceQuote:
        """Return the capacity and the time of a deposit of `units`."""
        terms = LaneTerms(capacity=BURN_LIMIT // 2)  # half of CCTP's limit for one transfer
        standard_s = known.cctp_standard_s(chain) + FORWARDING_S
        allowance = self._allowance.value or FastAllowance(error=self._allowance.problem)
        return allowance.quote(units, terms, fast_s=DEPOSIT_S, standard_s=standard_s)

    def _largest_funds(self, chain: ChainId) -> int:
        """Return the most USDC that the keeper or one bridge order has on a chain."""
        funds = [self._usdc_balance(chain)]
        if funding := self._evm.order_funding():
            orders = (one for one in funding.forwarded() if one.order.terms.chain == chain)
            funds += (funding.view(one).funds for one in orders)
        return max(funds)

    async def _read_fee(self, chain: ChainId) -> _Quote:
        route = f"{self._origins[chain].domain}/{HYPEREVM_DOMAIN}"
        url = f"{self._service}/v2/burn/USDC/fees/{route}?forward=true&hyperCoreDeposit=true"
        answer = await self._fetch("GET", url)
        try:
            (fast,) = (row for row in answer.body if row["finalityThreshold"] == FAST_THRESHOLD)
            # Basis points to ppm, plus 20 %, so that it stays fast if the fee rises slightly.
            fee_ppm = math.ceil(Decimal(str(fast["minimumFee"])) * 120)
            quote = _Quote(fee_ppm, int(fast["forwardFee"]["high"]))
        except LookupError, TypeError, ValueError, ArithmeticError:
            cause = answer.error or "it offers no fast transfer with forwarding"
            raise UnreachableError(cause) from None
        is_fair = 0 <= fee_ppm <= MAX_FEE_PPM and 0 <= quote.forward_fee <= MAX_FORWARD_FEE
        return quote if is_fair else _Quote(error="Circle's fee is above 0.2 % plus $5")

    def gas_needs(self, account: GuardedAccount) -> tuple[GasNeed, ...]:
        """Return what a deposit needs on each origin that has funds or an order for an account."""
        balances, funding = self._evm.balances, self._evm.order_funding()
        orders = funding.bridge_orders(account) if funding else ()
        by_gas = sorted(orders, key=lambda one: one.gas_limit)
        ordered = {one.order.terms.chain: one.gas_limit for one in by_gas}
        return tuple(
            balances.gas_need(
                chain,
                ordered.get(chain) or transfer_gas(balances.gas, chain, ordered=chain in ordered),
            )
            for chain in self._origins
            if (chain in ordered and balances.funds[chain].timestamp)  # the chain has been read
            or (_may_use(account, chain) and self._usdc_balance(chain) >= MIN_DEPOSIT)
        )

    def sources(self, account: GuardedAccount, *, direct: bool) -> list[FundingSource]:
        """Return the routes that an account may use; `direct` if a deposit adds to its margin."""
        routes = self._routes(direct=direct)
        sources = [source for chain, source in routes.items() if _may_use(account, chain)]
        funding = self._evm.order_funding()
        units = 0 if funding and funding.bridge_orders(account) else account.settings.daily_limit
        places = [(chain, self._tokens[chain]) for chain in routes if _may_use(account, chain)]
        self._evm.balances.keep(account.key, units, places)
        if (ordered := self.orders()) is None:
            return sources

        def is_deposit(order: BridgeOrder) -> bool:
            chain, origin = order.terms.chain, self._origins.get(order.terms.chain)
            return origin is not None and (
                (order.bridge, order.terms.funds.asset, order.domain, order.forwarder, order.hook)
                == (
                    read_address(origin.messenger), self._tokens[chain], HYPEREVM_DOMAIN, FORWARDER,
                    hook_data(account.owner),
                )
            )  # fmt: skip

        fees = {chain: (route, self._quote(chain).forward_fee) for chain, route in routes.items()}
        return sources + ordered.sources(account, fees, is_deposit)

    def order_statuses(self, account: GuardedAccount) -> tuple[SignedOrderStatus, ...]:
        """Return the state of an account's bridge orders at the last call of `sources`."""
        return self._ordered.statuses.get(account.key, ()) if self._ordered else ()

    def _routes(self, *, direct: bool) -> dict[ChainId, FundingSource]:
        """Return the route of the keeper's own USDC from each chain."""
        sources, balances = {}, self._evm.balances
        for chain in self._origins:
            funds, chain_name = balances.funds[chain], known.chain_name(chain)
            quote = self._quote(chain)
            gas = balances.gas.with_approval(chain, CallKind.BRIDGE_SEND)
            transfer = self._transfer_quote(chain, self._largest_funds(chain))
            source = FundingSource(
                RescueMethod.TRANSFER,
                f"deposit {chain}",
                f"USDC on {chain_name}",
                capacity=transfer.terms.capacity,
                seconds=transfer.seconds,
                reserve=reserve_id(chain, self._tokens[chain]),
                fixed_cost=quote.forward_fee + balances.gas_cost(chain, gas),
                crash_surcharge=balances.crash_surcharge(chain, gas),
                cost_ppm=quote.fee_ppm,
                unusable=quote.error,
                minimum=MIN_DEPOSIT,
                repays_on_arrival=direct,
            )
            if funds.error:
                source = replace(
                    source, reserve="", unusable=f"{chain_name} cannot be read: {funds.error}"
                )
            elif funds.native < max(gas * balances.gas_price(chain), 1):
                source = replace(source, unusable=f"the guard's account lacks gas on {chain_name}")
            elif quote.error and not self._has_funds(chain):
                # The fee is read only for chains with USDC.
                source = replace(
                    source, unusable=f"the guard's account has no USDC on {chain_name}"
                )
            sources[chain] = source
        return sources

    def prepare(self, draft: Rescue, recipient: bytes, at_stake: int) -> Rescue:
        """Return a draft with the approval and the burn. The fee is taken from its amount.

        Gas may cost up to `at_stake`, the µUSD that a liquidation would cost the owner.
        """
        chain = ChainId(int(draft.source.split()[1]))
        origin, token, quote = self._origins[chain], self._tokens[chain], self._quote(chain)
        balances = self._evm.balances
        draft = draft.changed(
            deadline=self._evm.tracker.tasks.deadline(chain),
            fee_cap=balances.to_wei(chain, at_stake),
        )
        if slow := self._transfer_quote(chain, draft.amount).warning:
            draft = draft.changed(why=f"{draft.why}; {slow}")

        def fee_of(units: int) -> int:
            return quote.forward_fee + ppm_ceil(units, quote.fee_ppm)

        if draft.order and self._ordered and not quote.error:
            gas = balances.gas.with_approval(chain, CallKind.BRIDGE_SEND)
            return self._ordered.prepare(draft, fee_of, balances.gas_cost(chain, gas))
        messenger = read_address(origin.messenger)
        units = min(draft.amount, self._usdc_balance(chain))
        fee = fee_of(units)
        if quote.error or units - fee < USD:
            raise ValueError(quote.error or "the balance does not cover Circle's fee")
        burn = calldata(
            DEPOSIT,
            units,
            HYPEREVM_DOMAIN,
            word(FORWARDER),
            token,
            word(FORWARDER),
            fee,
            FAST_THRESHOLD,
            hook_data(recipient),
        )
        approval = calldata("approve(address,uint256)", messenger, units)
        rescue = draft.changed(
            sends=(BridgeCall(chain, token, approval), BridgeCall(chain, messenger, burn)),
            token=token,
            amount=units - fee,
            fee=fee,
        )
        self._evm.tracker.reserve(rescue)
        return rescue

    async def execute(self, rescue: Rescue) -> None:
        """Send the transactions; the executor sends each at most once."""
        await self._evm.tracker.execute(rescue)

    async def burn_progress(self, rescue: Rescue) -> RescueProgress:
        """Return the progress of the burn on its origin chain."""
        if rescue.foreign:
            burn = RescueProgress(rescue, Phase.IN_TRANSIT, debited=True)
            return self._ordered.followed(burn) if self._ordered else burn
        if rescue.departure:  # the burn is final, and the keeper may have pruned its transaction
            return RescueProgress(rescue, Phase.DONE, True, "0x" + rescue.departure.hex())
        tracker, funds = self._evm.tracker, self._evm.balances.funds.get(rescue.sends[-1].chain)
        if funds is None:
            return RescueProgress(
                rescue, Phase.SENDING, detail="its chain is no longer in keeper.toml"
            )
        burn = tracker.progress(rescue, await tracker.tasks.ledger_entry(rescue), funds, ())
        return self._ordered.followed(burn) if rescue.order and self._ordered else burn
