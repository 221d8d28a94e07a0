"""Build what an owner's wallet must send and sign to grant orders, or to end them.

Each request reads the chain to learn whether it is done, so an interrupted command can be repeated.
An order is stored when its signature is verified. When the chain shows it cancelled, it moves to
the store's ended orders, so that later commands can remove its allowance and notice a reorg.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from eth_utils.address import to_checksum_address

from keeper.bridges.port import BridgeCall
from keeper.chain.evm.client import EvmChain
from keeper.chain.gas_estimates import GasEstimates
from keeper.chain.port import Call
from keeper.chain.reads import read
from keeper.common.abi import calldata
from keeper.common.chains.facts import FACTS
from keeper.common.errors import RemoteFault
from keeper.common.formatting import chain_name, count, gas, round_up
from keeper.common.reasons import Reason
from keeper.common.units import ChainId, ceil_div
from keeper.contracts import encode_call
from keeper.guard.discovery.funds import FundsKind
from keeper.guard.orders import calls, reads
from keeper.guard.orders.ended import (
    EndedOrder,
    is_unwind_cancelled,
    lasting_problems,
    standing_reads,
    unwind_read,
)
from keeper.guard.orders.errors import OrderProblem
from keeper.guard.orders.funding.vault_gas import served_loans, vault_gas
from keeper.guard.orders.model import (
    PRICE_SCALE,
    ZERO,
    BridgeOrder,
    Order,
    SignedProtectOrder,
    Source,
)
from keeper.guard.orders.typed_data import digest, typed_data
from keeper.guard.setup.facts import is_sale
from keeper.guard.setup.plan import PlannedOrder
from keeper.guard.setup.signing.wallet import WalletRequest
from keeper.guard.setup.text import order_title, token_text
from keeper.guard.store import UNCANCELLED, GuardStore
from keeper.guard.unwind import order as unwind_order
from keeper.guard.unwind.signing import verified_signature
from keeper.venues.aave_v3.calls import first_word
from keeper.venues.loans.gas_reserve import GasNeed, rescue_gas, transfer_gas
from keeper.venues.loans.market import read_outputs

ENDED = (OrderProblem.EXPIRED, OrderProblem.CANCELLED, OrderProblem.TOTAL_LIMIT)
"""An order with one of these problems can never be used again."""
_NONCE_WINDOW = 2**32
"""`UnwindV2.cancel` adds this to the owner's nonce. The use of an order adds less."""
_GAS_STEP = 10**14
"""Gas is asked for in multiples of 0.0001, the precision in which it is shown."""


@dataclass(frozen=True, slots=True)
class _Effect:
    """How the chain shows that a transaction is not needed.

    Args:
        reads, balances: calls, and accounts whose native balance is read.
        holds: takes the calls' outputs, followed by the balances as 32 bytes.
        missing: what is wrong if a mined transaction does not have the effect.
        then: called with the number of the block that shows the effect.
    """

    reads: Sequence[Call]
    holds: Callable[[Sequence[bytes]], bool]
    missing: str = "the transaction was mined, but it had no effect"
    balances: Sequence[bytes] = ()
    then: Callable[[int], None] = lambda _: None


def _allowance_read(order: Order) -> Call:
    """Return the read of an allowance, or of Morpho's authorization as 0 or 1."""
    return reads.funds_reads(order)[1]


def _is_authorization(order: Order) -> bool:
    return order.terms.funds.source is Source.COLLATERAL and order.terms.funds.share == ZERO


def by_allowance(orders: Sequence[Order]) -> dict[tuple[ChainId, bytes], list[Order]]:
    """Group orders by the allowance that they share."""
    groups = defaultdict(list)
    for order in dict.fromkeys(orders):
        groups[order.terms.chain, calls.approval_call(order, 0).to].append(order)
    return groups


class OwnerRequests:
    """Builds the requests for one owner. All its methods raise `RemoteFault` if a chain fails."""

    def __init__(self, chains: Mapping[ChainId, EvmChain], store: GuardStore, owner: bytes) -> None:
        self._chains, self._store, self._owner = chains, store, owner

    def _transaction(
        self, text: str, call: BridgeCall, effect: _Effect, *, any_account: bool = False
    ) -> WalletRequest:
        chain = self._chains[call.chain]

        async def check(answer: bytes | None) -> bool:
            receipt = await chain.receipt(answer) if answer and len(answer) == 32 else None
            state = await read(chain, effect.reads, balances=effect.balances)
            outputs = [result.output if result.ok else b"" for result in state.results]
            if effect.holds([*outputs, *(wei.to_bytes(32) for wei in state.balances)]):
                effect.then(state.number)
                return True
            if receipt is None or state.number < receipt.block.number:
                return False
            raise ValueError(effect.missing if receipt.succeeded else "the transaction reverted")

        return WalletRequest(f"On {chain_name(chain.id)}, {text}", call, check, any_account)

    async def standing(self, signed: SignedProtectOrder[Order]) -> reads.Standing:
        """Return whether an order is valid, and what is left of it."""
        state = await read(self._chains[signed.order.terms.chain], [reads.standing_read(signed)])
        (result,) = state.results
        if result.ok and result.output:
            return reads.standing(signed, result.output, state.timestamp)
        terms = signed.order.terms
        problem = (
            OrderProblem.EXPIRED if state.timestamp > terms.until else OrderProblem.NOT_DEPLOYED
        )
        return reads.Standing(problem, terms.limits.daily, terms.limits.total)

    def deployment(self, chain: ChainId) -> WalletRequest:
        """Return the request that deploys the contract."""
        address = to_checksum_address(calls.contract_address())
        return self._transaction(
            f"deploy the contract Protect at {address}. It has no owner, and serves everybody.",
            calls.deploy_call(chain),
            _Effect([reads.deployed_read()], lambda outputs: reads.is_deployed(outputs[0])),
            any_account=True,
        )

    async def approval(
        self, planned: PlannedOrder, sharing: Sequence[Order]
    ) -> list[WalletRequest]:
        """Return the requests for an allowance that covers all orders that share it."""
        order, funds, amounts = planned.order, planned.funds, defaultdict[object, int](int)
        for one in sharing:
            standing = await self.standing(SignedProtectOrder(one))
            price = one.terms.funds.min_share_price
            left = 0 if standing.problem in ENDED else standing.total_left
            units = round_up(ceil_div(left * PRICE_SCALE, price)) if price else left
            # A loan's orders to add a token and to sell it are alternatives.
            use = one if isinstance(one, BridgeOrder) or is_sale(one) else one.loan
            amounts[use] = max(amounts[use], units)
        needed = sum(amounts.values())
        asset, chain = funds.asset, self._chains[order.terms.chain]
        what = token_text(asset, needed)
        if funds.kind is FundsKind.VAULT:
            worth = round_up(needed * asset.amount // max(funds.balance, 1))
            what = f"{funds.symbol} worth {token_text(asset, worth)}"
        elif order.terms.funds.share != ZERO:
            what += " of your deposit at Aave"
        text = f"let Protect take at most {what} for your orders."
        if _is_authorization(order):
            needed = 1
            text = (
                "authorize Protect at Morpho. Morpho has no smaller permission than one for all"
                " your positions; Protect uses it only for your orders."
            )
        call, allowance = calls.approval_call(order, needed), _allowance_read(order)
        effect = _Effect(
            [allowance],
            lambda outputs: first_word(outputs[0]) >= needed,
            f"the allowance is smaller than {what}; approve all of it, or sign a lower --total",
        )
        requests = [self._transaction(text, call, effect)]
        if not (await chain.simulate(Call(call.to, call.data, self._owner))).ok:
            # USDT on Ethereum changes an allowance only from zero.
            reset = _Effect([allowance], lambda outputs: not 0 < first_word(outputs[0]) < needed)
            text = f"reset the allowance of {funds.symbol}, which this token requires first."
            requests.insert(0, self._transaction(text, calls.approval_call(order, 0), reset))
        return requests

    async def gas(
        self,
        chain: ChainId,
        keeper: bytes,
        orders: Sequence[Order],
        estimates: GasEstimates,
        *,
        is_resumed: bool = False,
    ) -> WalletRequest:
        """Return the request that gives the guard's account the advised gas for these orders.

        On a built-in chain, a run that `is_resumed` does not pay again for a rise of the fee.
        """
        client = self._chains[chain]
        fees, (balance,) = await client.fees(), await client.balances([keeper])
        estimates.observe(chain, fees.amsterdam)
        bridged = [order for order in orders if isinstance(order, BridgeOrder)]
        units = transfer_gas(estimates, chain, ordered=True)
        if any(order.terms.chain == chain and order not in bridged for order in orders):
            delivers = any(order.destination == chain for order in bridged)
            units = max(units, rescue_gas(estimates, chain, delivers=delivers, unwinds=True))
        units += await vault_gas(client, orders)
        stored = [one.order for group in self._store.signed_orders().values() for one in group]
        loans = served_loans(chain, [*orders, *stored])
        price = fees.base + fees.tip
        need = GasNeed(chain, balance, units, price, fees.rollup_fee(units), loans=loans)
        wei = round_up(ceil_div(max(need.advised_wei - balance, 1), _GAS_STEP)) * _GAS_STEP
        if is_resumed and chain in FACTS:
            need = replace(need, price=0, value=0)
        # The advice moves with the fees, so a balance that nearly meets it is left alone.
        enough = need.advised_wei - need.crash_wei
        return self._transaction(
            f"send {gas(wei, chain)} for gas to your keeper, {to_checksum_address(keeper)}."
            " You can withdraw what is left.",
            BridgeCall(chain, keeper, b"", wei),
            _Effect([], lambda outputs: first_word(outputs[0]) >= enough, balances=[keeper]),
            any_account=True,
        )

    def _save(self, planned: Sequence[PlannedOrder], signature: bytes = b"") -> None:
        for one in planned:
            self._store.permit(digest(one.order))
            self._store.save_signed(one.account, SignedProtectOrder(one.order, signature))

    def signature(self, planned: Sequence[PlannedOrder]) -> WalletRequest:
        """Return the request that signs one order, which may serve several accounts."""
        order = planned[0].order

        async def check(answer: bytes | None) -> bool:
            if answer is None:
                stored = self._store.signed_orders()
                return all(
                    order in (signed.order for signed in stored.get(one.account.key, ()))
                    for one in planned
                )
            self._save(planned, verified_signature("order", typed_data(order), answer, self._owner))
            return True

        daily = token_text(planned[0].funds.asset, order.terms.limits.daily)
        text = f"Sign the order to {order_title(planned[0])}, up to {daily} a day. It costs no gas."
        return WalletRequest(text, typed_data(order), check)

    def presignature(self, planned: Sequence[PlannedOrder]) -> WalletRequest:
        """Return the transaction with which a contract wallet accepts its orders on one chain."""
        orders = [
            SignedProtectOrder(order) for order in dict.fromkeys(one.order for one in planned)
        ]
        unsigned = (OrderProblem.NOT_DEPLOYED, OrderProblem.BAD_SIGNATURE)
        effect = _Effect(
            [reads.standing_read(signed) for signed in orders],
            lambda outputs: not any(map(unsigned.__contains__, _problems(orders, outputs))),
            then=lambda _: self._save(planned),
        )
        call = calls.presign_call(*(signed.order for signed in orders))
        return self._transaction(f"accept {count(len(orders), 'order')}.", call, effect)

    async def _ended(self, orders: Sequence[Order]) -> tuple[list[Order], int]:
        """Return those of one chain's orders that can never be used again, and the block read."""
        state = await read(self._chains[orders[0].terms.chain], standing_reads(orders))
        outputs = [result.output if result.ok else b"" for result in state.results]
        return [
            order
            for order, problem in zip(orders, lasting_problems(orders, outputs), strict=True)
            if problem in ENDED or state.timestamp > order.terms.until
        ], state.number

    async def review_orders(self, chain: ChainId) -> list[Order]:
        """Move a chain's ended orders out of use, and return those that a reorg has made valid."""
        earlier = self._store.ended_orders(self._owner)
        stored = [signed.order for some in self._store.signed_orders().values() for signed in some]
        orders = [
            order
            for order in dict.fromkeys([*stored, *earlier])
            if (order.terms.owner, order.terms.chain) == (self._owner, chain)
        ]
        if not orders:
            return []
        ended, block = await self._ended(orders)
        self._store.end_signed([order for order in ended if order in stored], block)
        # A node that lags behind a cancellation also shows its order as valid.
        unused = [order for order in orders if order not in ended and order not in stored]
        return [order for order in unused if UNCANCELLED < earlier[order] <= block]

    async def repeated_cancellations(
        self, chain: ChainId, ended: Sequence[EndedOrder]
    ) -> list[WalletRequest]:
        """Return the requests that cancel those of a chain's ended orders that are valid again."""
        local = [one for one in ended if (one.owner, one.chain) == (self._owner, chain)]
        if not local:
            return []
        state = await read(self._chains[chain], [call for one in local for call in one.calls])
        if state.number < max(one.block for one in local):
            cause = f"the endpoint is at block {state.number}, behind a cancellation"
            raise RemoteFault(chain_name(chain), Reason.MISSING_BLOCK, cause)
        outputs = (result.output if result.ok else b"" for result in state.results)
        orders, unwinds = list[Order](), list[WalletRequest]()
        for one in local:
            if not one.is_valid([next(outputs) for _ in one.calls], state.timestamp):
                continue
            if isinstance(one.order, unwind_order.SignedOrder):
                unwinds.append(self.unwind_cancellation(chain, one.order))
            else:
                orders.append(one.order)
        is_deployed = all(result.output for result in state.results)
        return self.cancellations(orders, [chain] if is_deployed else []) + unwinds

    def cancellations(
        self, orders: Sequence[Order], deploying: Collection[ChainId] = ()
    ) -> list[WalletRequest]:
        """Return the requests that cancel some orders.

        An order is valid before the contract exists, so that is deployed first, except on the
        chains where an earlier request is `deploying` it.
        """
        requests = []
        for chain in dict.fromkeys(order.terms.chain for order in orders):
            requests += [] if chain in deploying else [self.deployment(chain)]
            requests.append(self._cancellation([one for one in orders if one.terms.chain == chain]))
        return requests

    def _cancellation(self, orders: Sequence[Order]) -> WalletRequest:
        effect = _Effect(
            standing_reads(orders),
            partial(_are_cancelled, orders),
            "the transaction was mined, but an order is left; `keeper guard revoke` ends all",
            then=partial(self._store.end_signed, orders),
        )
        call = calls.cancel_call(*orders)
        return self._transaction(f"cancel {count(len(orders), 'earlier order')}.", call, effect)

    def revocation(self, chain: ChainId, epoch: int, stored: Sequence[Order]) -> WalletRequest:
        """Return the request that cancels all of a chain's orders, up to those of an epoch."""
        effect = _Effect(
            [reads.epoch_read(self._owner)],
            lambda outputs: reads.epoch_of(outputs[0]) > epoch,
            then=partial(self._store.end_signed, stored),
        )
        return self._transaction("revoke all your orders.", calls.revoke_call(chain), effect)

    def disapproval(self, sharing: Sequence[Order]) -> WalletRequest:
        """Return the request that removes an allowance after its orders have been revoked.

        A node that lags behind the approval also shows no allowance. So a zero counts only in a
        block in which the orders are cancelled.
        """
        call = calls.approval_call(sharing[0], 0)
        effect = _Effect(
            [_allowance_read(sharing[0]), *standing_reads(sharing)],
            lambda outputs: outputs[0] == bytes(32) and _are_cancelled(sharing, outputs[1:]),
        )
        text = f"remove Protect's allowance at {to_checksum_address(call.to)}."
        return self._transaction(text, call, effect)

    def unwind_approval(self, text: str, call: BridgeCall, helper: bytes) -> WalletRequest:
        """Return the request with which a contract wallet approves an unwind order's helper."""
        allowance = Call(call.to, calldata("allowance(address,address)", self._owner, helper))
        unlimited = _Effect([allowance], lambda outputs: first_word(outputs[0]) > 2**128)
        return self._transaction(text, call, unlimited)

    def unwind_cancellation(
        self, chain: ChainId, signed: unwind_order.SignedOrder
    ) -> WalletRequest:
        """Return the request that ends an unwind order, and all others for its helper."""
        call = unwind_cancel_call(chain, signed)
        effect = _Effect(
            [unwind_read(signed)],
            partial(is_unwind_cancelled, signed),
            then=partial(self._store.end_unwind, chain, signed),
        )
        return self._transaction("cancel your unwind orders.", call, effect)

    async def unwind_revocations(
        self, chain: ChainId, pools: Collection[bytes], known: Sequence[unwind_order.SignedOrder]
    ) -> list[WalletRequest]:
        """Return the requests that end known unwind orders, and all for the pools' `UnwindV2`."""
        requests = [self.unwind_cancellation(chain, signed) for signed in known]
        requests = [request for request in requests if not await request.check(None)]
        data = calldata("nonces(address)", self._owner)
        nonces = [Call(unwind_order.helper_of(pool), data) for pool in sorted(pools)]
        outputs = await read_outputs(self._chains[chain], nonces) if nonces else []
        for nonce, output in zip(nonces, outputs, strict=True):
            call = BridgeCall(chain, nonce.to, encode_call("UnwindV2", "cancel"))
            if output and all(request.content != call for request in requests):
                effect = _Effect([nonce], partial(_reaches, first_word(output) + _NONCE_WINDOW))
                requests.append(self._transaction("cancel any unwind orders.", call, effect))
        return requests


def _reaches(value: int, outputs: Sequence[bytes]) -> bool:
    return first_word(outputs[0]) >= value


def unwind_cancel_call(chain: ChainId, signed: unwind_order.SignedOrder) -> BridgeCall:
    """Return the owner's transaction that ends an unwind order."""
    if signed.order.version == 1:
        return BridgeCall(
            chain, signed.share, calldata("approve(address,uint256)", signed.helper, 0)
        )
    return BridgeCall(chain, signed.helper, encode_call("UnwindV2", "cancel"))


def _are_cancelled(orders: Sequence[Order], outputs: Sequence[bytes]) -> bool:
    return set(lasting_problems(orders, outputs)) == {OrderProblem.CANCELLED}


def _problems(
    orders: Sequence[SignedProtectOrder[Order]], outputs: Sequence[bytes]
) -> list[OrderProblem | None]:
    """Return each order's problem, apart from its expiry."""
    pairs = zip(orders, outputs, strict=True)
    return [reads.standing(signed, output, 0).problem for signed, output in pairs]
