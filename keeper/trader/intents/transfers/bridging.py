"""Run the steps of a transfer over a bridge.

    planned ─▶ quote again, within the confirmed limits ─▶ sent ─▶ claim (CCTP) ─▶ done
                        └▶ failed; nothing was sent          └▶ expired (Across) ─▶ refunded

A step that was sent never fails and never changes its route, because its tokens can still arrive.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from keeper.bridges.port import AttestedBridge, Crossing, Stage
from keeper.bridges.tracking import TrackedTransfer
from keeper.chain.evm import codec
from keeper.chain.gas_estimates import MARGIN_PPM, CallKind
from keeper.common.amounts import dollars
from keeper.common.errors import ConfigError
from keeper.common.units import ppm_ceil
from keeper.contracts import encode_call
from keeper.trader.account import newest
from keeper.trader.connection.errors import RefusedError, StillPendingError
from keeper.trader.connection.session import ContractCall
from keeper.trader.intents.steps import TransferStep
from keeper.trader.intents.transfers.lanes import (
    BridgeOffer,
    NamedBridge,
    TransferPricer,
    named_bridges,
)
from keeper.trader.intents.transfers.payment import StepPayment
from keeper.trader.vault.balances import amount_text

REQUOTE_S = 60.0
"""A route that has become unusable or too dear is quoted again for this long."""


def deposit(payment: StepPayment) -> None:
    """Deposit the tokens that a bridge has delivered to the wallet into a margin account."""
    connection, step = payment.connection, payment.step
    chain, amount = connection.chain(step.record.chain), int(step.terms.amount)
    token = connection.token(chain, step.terms.token)
    if step.record.state == "planned":
        data = encode_call("Vault", "deposit_for", codec.data(step.terms.to), token.address, amount)
        call = ContractCall(newest.vaults(connection, chain)[-1], data)
        payment.send(lambda: (call, amount), "to the vault")
    step.progress.outcome = f"{amount_text(amount, token)} is in the margin account"


def _bridge_of(step: TransferStep, configured: Callable[[], Sequence[NamedBridge]]) -> NamedBridge:
    """Return a step's bridge. Settings with the same contracts supply its service and API key."""
    section, mode = step.terms.section, step.terms.mode
    bridges = named_bridges({step.terms.bridge: section}, "the stored intent")
    with suppress(ConfigError):
        bridges[:0] = [
            named
            for named in configured()
            if (named.section_name, named.section["chains"])
            == (step.terms.bridge, section["chains"])
        ]
    return next(named for named in bridges if named.mode == mode)


class BridgeStep:
    """Sends and follows one transfer. `resume` is the command that continues its intent."""

    def __init__(
        self,
        step: TransferStep,
        payment: StepPayment,
        configured: Callable[[], Sequence[NamedBridge]],
        resume: str,
    ) -> None:
        connection = payment.connection
        self._payment, self._connection, self._step = payment, connection, step
        self._named, self._resume = _bridge_of(step, configured), resume
        origin, destination = map(connection.chain, (step.record.chain, step.terms.destination))
        self._token = connection.token(origin, step.terms.token)
        self._crossing = Crossing(origin.id, destination.id, self._token.asset)
        self._amount, self._bridge = int(step.terms.amount), self._named.bridge
        self._tracked, self._obstacle = TrackedTransfer(), "the chains do not answer"

    def run(self, *, wait: bool) -> None:
        """Send the transfer unless that was done, and with `wait`, follow it to its end."""
        step, destination = self._step, self._crossing.destination
        if step.record.state == "planned":
            self._payment.send(self._prepare, f"to chain {destination} over {self._bridge.name}")
        if wait:
            self._connection.wait(
                f"{self._bridge.name} to deliver on chain {destination}",
                self._poll,
                f"continue with {self._resume}; nothing is sent twice",
                extra_s=step.terms.seconds,
                first_pause_s=1,
                expected_s=step.terms.seconds,
            )

    def _pricer(self) -> TransferPricer:
        return TransferPricer(self._connection, newest.prices(self._connection))

    def _prepare(self) -> tuple[ContractCall, int]:
        connection, terms, crossing = self._connection, self._step.terms, self._crossing
        brief = replace(connection, timeout_s=min(REQUOTE_S, connection.timeout_s))
        try:
            offer = brief.wait("a quote within the plan's limits", self._quote, first_pause_s=10)
        except StillPendingError:
            raise RefusedError(
                f"nothing was sent over {self._bridge.name}, because {self._obstacle}",
                remedy=f"the tokens are in your wallet on chain {crossing.origin}; plan again with"
                " `keeper trade intent deliver --via best`",
            ) from None
        if isinstance(self._bridge, AttestedBridge):
            self._step.progress.max_claim_uusd = self._left_after_sending(offer)
        sent = min(int(terms.max_input), offer.quote.capacity) if terms.all else offer.input_amount
        *_, call = self._bridge.sends(
            crossing, sent, connection.owner, codec.data(terms.to), offer.quote.terms
        )
        return ContractCall(call.to, call.data, value=call.value), sent

    def _left_after_sending(self, offer: BridgeOffer) -> int:
        limit = self._step.terms.fee_uusd + self._step.terms.gas_uusd
        return limit - offer.fee_uusd - ppm_ceil(offer.send_uusd, MARGIN_PPM)

    def _quote(self) -> BridgeOffer | None:
        """Return the current offer if it is within the limits that the trader has confirmed."""
        terms = self._step.terms
        (offer,) = self._pricer().offers([(self._named, self._crossing)], self._amount)
        excess = ppm_ceil(offer.claim_uusd, MARGIN_PPM) - self._left_after_sending(offer)
        if offer.quote.reason:
            self._obstacle = offer.quote.reason
        elif offer.input_amount > int(terms.max_input):
            fee = amount_text(offer.input_amount - self._amount, self._token)
            self._obstacle = f"its fee has risen to {fee}"
        elif excess > 0:
            self._obstacle = f"fees and gas may now cost {dollars(excess)} more than you confirmed"
        elif offer.seconds > max(terms.within_s, 2 * terms.seconds):
            self._obstacle = f"it now takes {offer.seconds} s"
        else:
            return offer
        return None

    def observe(self) -> Stage:
        """Update a step that was sent from the chains, without sending anything."""
        connection, step, tracked = self._connection, self._step, self._tracked
        origin, destination = self._crossing.origin, self._crossing.destination
        assert step.progress.transaction is not None
        transaction = codec.data(step.progress.transaction)
        stage = Stage.SENT
        # The receipt is read each time, because a reorg can give the transfer another id.
        receipt = connection.run(origin, lambda chain: chain.receipt(transaction))
        if tracked.read_receipt(self._bridge, self._crossing, receipt):
            stage = connection.run(
                destination, lambda chain: tracked.read_stage(self._bridge, chain)
            )
        step.progress.delay = tracked.delay
        if stage is Stage.ARRIVED:
            self._arrive()
        elif stage is Stage.RETURNED:
            step.record.state = "refunded"
            step.progress.outcome = (
                f"no relayer delivered; within hours, {self._bridge.name} returns"
                f" {amount_text(self._payment.input_amount, self._token)} to your wallet on chain"
                f" {origin}"
            )
        return stage

    def is_claim_undone(self) -> bool:
        """Return whether a reorg has removed the claim of a step that was done."""
        return isinstance(self._bridge, AttestedBridge) and self.observe() is Stage.READY

    def _arrive(self) -> None:
        arrived, destination = amount_text(self._amount, self._token), self._crossing.destination
        self._step.record.state = "done"
        arrived = f"at least {arrived}" if self._step.terms.all else arrived
        self._step.progress.outcome = f"{arrived} arrived on chain {destination}"

    def _poll(self) -> bool | None:
        earlier_delay = self._tracked.delay
        if self.observe() is Stage.READY and isinstance(self._bridge, AttestedBridge):
            self._claim(self._bridge)
        if self._tracked.delay not in ("", earlier_delay):
            self._connection.progress(self._tracked.delay)
        return None if self._step.record.state == "sent" else True

    def _claim(self, bridge: AttestedBridge) -> None:
        connection, tracked, progress = self._connection, self._tracked, self._step.progress
        attested = tracked.attested
        assert attested is not None
        call = bridge.delivery_call(attested)
        cost = ppm_ceil(self._pricer().gas(call.chain, CallKind.BRIDGE_DELIVERY), MARGIN_PPM)
        if cost > (progress.max_claim_uusd or 0):
            progress.max_claim_uusd = ppm_ceil(cost, MARGIN_PPM)
            self._payment.save()
            raise StillPendingError(
                f"the claim on chain {call.chain} now costs more gas than you confirmed",
                remedy=f"{self._resume} pays up to {dollars(progress.max_claim_uusd)} for it;"
                " the tokens can also be claimed later",
            )
        try:
            description = f"claim {amount_text(self._amount, self._token)}"
            mined = connection.send(call.chain, [ContractCall(call.to, call.data)], description)
        except RefusedError as error:
            if url := bridge.renewal_url(attested, error.reason):
                tracked.delay = "the attestation has expired, and a new one is requested"
                connection.run(call.chain, lambda _: tracked.renew(url))
            elif self.observe() is not Stage.ARRIVED:  # any account may have claimed it meanwhile
                raise StillPendingError(
                    f"the tokens were sent, but their claim failed: {error.what}",
                    where=f"chain {call.chain}",
                    remedy=f"remove the cause, and continue with {self._resume}",
                ) from error
        else:
            progress.claim = mined.transaction
            self._arrive()
