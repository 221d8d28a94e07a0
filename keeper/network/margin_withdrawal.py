"""Withdraw a balance of the keeper's margin account, as a trader's withdrawal step does.

The step is not stored as an intent. Its last request is in the home's file of margin requests, from
which a later command builds the step again.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any

import msgspec
import trio

from keeper.bridges import known
from keeper.common.abi import word
from keeper.common.errors import ConfigError, FlowkeeperError, UnreachableError
from keeper.common.formatting import utc_time
from keeper.common.timing.clock import CLOCK
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.vault import WITHDRAW_REQUESTED_TOPIC
from keeper.flows import vault_limits
from keeper.margin.withdrawal_limits import (
    PaidPart,
    PlannedPart,
    VaultLimits,
    largest_payment,
    schedule,
)
from keeper.network.claims import KeeperClaim
from keeper.network.margin_requests import MarginRequest, add_request, read_requests
from keeper.settings import network
from keeper.settings.config import Config
from keeper.settings.waits import wait_text
from keeper.trader.account.queued_releases import limits_of
from keeper.trader.connection.session import Connection, MinedTransaction, hex_of
from keeper.trader.intents.withdrawal_parts import PartRequests, unscheduled_step
from keeper.trader.vault.balances import Withdrawal, withdrawal_of
from keeper.trader.vault.withdrawal_payment import WithdrawalEndedError
from keeper.transactions.calls import BatchCall

OVERDUE_S = 2 * 3_600
"""`--wait` gives up this long after a part was due. A stop of withdrawals lasts about an hour."""


@dataclass(frozen=True, slots=True)
class RequestedPart:
    """A part of a claim with its request's transaction, or the error that ended the withdrawal."""

    claim: KeeperClaim
    transaction: str = ""
    error: str = ""


class MarginWithdrawal:
    """The withdrawal of a claim's units. `send` returns the hash of the owner's mined call."""

    def __init__(
        self,
        settings: Config,
        claim: KeeperClaim,
        owner: bytes,
        recipient: bytes,
        send: Callable[[BatchCall], Awaitable[bytes]],
        report: Callable[[str], None],
    ) -> None:
        def wallet(transaction: dict[str, Any], _: str) -> bytes:
            to, data = (bytes.fromhex(transaction[key][2:]) for key in ("to", "data"))
            return trio.from_thread.run(send, BatchCall(to, data))

        def say(text: str) -> None:
            if text:
                report(f"margin account on {known.chain_name(claim.chain)}: {text}")

        spec = network.load(settings.network_file)
        others = frozenset(chain.id for chain in spec.chains) - {claim.chain}
        self._connection = Connection(
            spec, settings.endpoints, owner, wallet, 0, say, OVERDUE_S, skipped=others
        )
        self._connection.endpoint_setting = "`rpc` under [chains.{chain}] in keeper.toml"
        self._chain = spec.chain(claim.chain)
        self._token = self._connection.token(self._chain, hex_of(claim.token.address))
        self._home, self._claim, self._recipient, self._say = settings.home, claim, recipient, say
        self._place = claim.chain, claim.contract, claim.token.address
        self._total = 0
        """The amount that a repeated command continues, or 0."""
        self._stored: Withdrawal | None = None
        self._parts: list[RequestedPart] = []
        self._has_failed = False
        self.first_claim: KeeperClaim | None = None
        """The part that is due now."""

    @property
    def is_whole(self) -> bool:
        """Whether the first request is for all of the claim."""
        return self.first_claim == self._claim

    async def plan(self, *, is_exact: bool, wait: bool) -> None:
        """Size the first request, and print the schedule if the limits split or delay the claim.

        Raises:
            ConfigError: an amount that `is_exact` needs parts, and there is no `wait`.
        """
        await trio.to_thread.run_sync(self._plan, is_exact, wait)

    def _plan(self, is_exact: bool, wait: bool) -> None:
        claim, units = self._claim, self._claim.units
        limits = limits_of(self._connection, self._chain, claim.contract, self._token)
        largest = largest_payment(limits, limits.waits.decision_s)
        if is_exact and not wait and largest is not None and units > largest:
            raise ConfigError(
                vault_limits.too_large_text(units, largest, self._token),
                where="--amount",
                remedy="add --wait, which requests all of it in parts",
            )
        self._total = units if is_exact and wait else 0
        last, request = read_requests(self._home).get(self._place), claim.request
        if request and (request.recipient != self._recipient or request.units > units):
            request = None  # the new request replaces it
        if last and self._total and (last.total, last.recipient) == (units, self._recipient):
            self._say(
                "continuing the withdrawal of this amount whose last request was at"
                f" {utc_time(last.time_s)}; to withdraw the amount again, repeat the command"
                " afterwards"
            )
            request, paid = last, [PaidPart(last.earlier, 0)] if last.earlier else []
            is_single = False
        else:
            paid = [] if request or not last else _recent_payment(limits, last)
            parts = schedule(limits, units, paid)
            is_single = [part.amount for part in parts] == [units] and not (paid or request)
            is_single |= is_exact and not wait
            units += sum(part.amount for part in paid)
            self._announce(limits, parts, is_single=is_single, is_open=bool(request), wait=wait)
        self._step = unscheduled_step(
            self._chain,
            self._token,
            units,
            self._recipient,
            paid,
            is_all=not is_exact,
            is_single=is_single and not wait,
        )
        self._earlier = units - claim.units
        if request:
            self._stored = self._step.progress.request = self._withdrawal_of(request)

    def _announce(
        self,
        limits: VaultLimits,
        parts: Sequence[PlannedPart],
        *,
        is_single: bool,
        is_open: bool,
        wait: bool,
    ) -> None:
        claim = self._claim
        if is_single:
            self.first_claim = claim
            self._say(vault_limits.delay_text(limits, claim.units, limits.waits.decision_s))
        elif parts and parts[0].request_at <= limits.now and not is_open:
            self.first_claim = replace(claim, units=parts[0].amount)
        if self.is_whole:
            return
        for line in vault_limits.schedule_lines(parts, limits.now, self._token):
            self._say(line)
        if sum(part.amount for part in parts) < claim.units:
            self._say("the circuit breaker lets no more out; `keeper trade account exit` pays it")
        elif not wait:
            later_s = parts[1 if self.first_claim else 0].request_at - limits.now
            self._say(f"repeat this command in {wait_text(later_s)}, or add --wait")

    def _withdrawal_of(self, request: MarginRequest) -> Withdrawal:
        """Return a stored request with its nonce, which only its event has."""
        connection, chain, token = self._connection, self._chain, self._token
        topics = WITHDRAW_REQUESTED_TOPIC, connection.account, word(token.address)
        for log in connection.watch(chain.id, request.vault, topics, request.block)():
            if unsigned(log.data, 0) == request.units:
                mined = MinedTransaction(hex_of(log.transaction), log.block.number, (log,))
                return withdrawal_of(chain, token, request.units, request.recipient, mined)
        raise UnreachableError(
            "the endpoint's events lack the last request", where=f"chain {chain.id}"
        )

    async def run(self, *, wait: bool) -> list[RequestedPart]:
        """Request what is due, or with `wait` every part, and return the new requests."""
        self._parts = []
        if not self._has_failed:
            await trio.to_thread.run_sync(  # type: ignore[call-arg]
                self._run, wait, abandon_on_cancel=True
            )
        return self._parts

    def _run(self, wait: bool) -> None:
        try:
            PartRequests(
                self._connection, self._step, self._store, check=False, checks_receiver=False
            ).run(wait=wait)
        except FlowkeeperError as error:
            self._has_failed = True
            rest = vault_limits.amount_text(self._claim.units - self._paid(), self._token)
            failed = replace(self._claim, units=0)
            self._parts.append(RequestedPart(failed, error=f"{error}; {rest} is not paid"))
            if isinstance(error, WithdrawalEndedError):
                self._forget_total()
        if self._step.record.state == "done":
            self._forget_total()

    def _paid(self) -> int:
        return sum(part.amount for part in self._step.progress.parts or ()) - self._earlier

    def _store(self, _detail: str) -> None:
        request = self._step.progress.request
        if not request or (self._stored and self._stored.transaction == request.transaction):
            return
        self._stored = request
        self._parts.append(
            RequestedPart(replace(self._claim, units=request.amount), request.transaction)
        )
        stored = MarginRequest(
            request.chain,
            bytes.fromhex(request.vault[2:]),
            self._token.address,
            request.amount,
            self._recipient,
            request.block,
            CLOCK.unix_s(),
            self._total,
            earlier=self._total and self._paid(),
        )
        add_request(self._home, stored)

    def _forget_total(self) -> None:
        """Make the next command with this amount a new withdrawal."""
        last = read_requests(self._home).get(self._place)
        if last and last.total:
            add_request(self._home, msgspec.structs.replace(last, total=0, earlier=0))


def _recent_payment(limits: VaultLimits, last: MarginRequest) -> list[PaidPart]:
    """Return an earlier command's part while it counts in the circuit breaker's window."""
    paid_at = min(limits.now, last.time_s + limits.waits.decision_s)
    is_recent = limits.outflow and paid_at + limits.outflow.length_s > limits.now
    return [PaidPart(last.units, paid_at)] if is_recent else []
