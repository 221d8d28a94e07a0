"""Request a balance of the keeper's margin account in the parts that its vault can pay."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec
import trio

from keeper.bridges import known
from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Call
from keeper.cli.common.onchain import print_progress, session_of
from keeper.cli.wallet.claims import claim_row, collect
from keeper.common.abi import word
from keeper.common.errors import ConfigError, FlowkeeperError
from keeper.common.formatting import utc_time
from keeper.common.units import BlockNumber, symbol
from keeper.contracts import decode_result, encode_call
from keeper.contracts.records.events import address_at, unsigned
from keeper.contracts.records.vault import WITHDRAW_REQUESTED_TOPIC
from keeper.flows import vault_limits
from keeper.margin.withdrawal_limits import (
    PaidPart,
    VaultLimits,
    largest_payment,
    next_part,
    schedule,
)
from keeper.network.claims import KeeperClaim
from keeper.network.margin_requests import add_request, read_requests
from keeper.settings import network
from keeper.settings.config import Config
from keeper.settings.keys import Keys
from keeper.settings.network import Token
from keeper.settings.waits import expected_waits, wait_text
from keeper.standalone.holdings import ROLE_BY_ACCOUNT_NAME
from keeper.transactions.signing.accounts import account_of

POLL_S = 20.0
OVERDUE_S = 2 * 3_600
"""`--wait` gives up this long after a part was due. A stop of withdrawals lasts about an hour."""


class MarginWithdrawal:
    """The withdrawal of a claim's units. Its `request`, if any, is open for the same recipient."""

    def __init__(self, settings: Config, keys: Keys, claim: KeeperClaim, recipient: bytes) -> None:
        self._settings = settings
        self._keys = keys
        self._claim = claim
        self._recipient = recipient
        self._spec = network.load(settings.network_file)
        self._token = Token(symbol(claim.token.symbol), claim.token.address, claim.token.decimals)
        self._place = claim.chain, claim.contract, claim.token.address
        self._wanted = claim.units
        self._paid: list[PaidPart] = []
        self._open = claim.request
        self._due_at = 0
        self._is_queued = False
        self._first = 0
        self._total = 0
        self.is_whole = True
        """Whether the first request is for all of the claim."""

    @property
    def first_claim(self) -> KeeperClaim | None:
        """The part that is due now."""
        return replace(self._claim, units=self._first) if self._first else None

    async def plan(self, *, is_exact: bool, wait: bool) -> None:
        """Size the first request, and print the schedule if the limits split or delay the claim.

        Raises:
            ConfigError: an amount that `is_exact` needs parts, and there is no `wait`.
        """
        limits = await self._limits()
        units = self._claim.units
        largest = largest_payment(limits, limits.waits.decision_s)
        if is_exact and not wait and largest is not None and units > largest:
            raise ConfigError(
                vault_limits.too_large_text(units, largest, self._token),
                where="--amount",
                remedy="add --wait, which requests all of it in parts",
            )
        last = read_requests(self._settings.home).get(self._place)
        self._total = units if is_exact and wait else 0
        if last and self._total and (last.total, last.recipient) == (units, self._recipient):
            self._open = last  # `advance` finds out whether it has been paid
            self._wanted = units - last.earlier
            self._due_at = limits.now + limits.waits.decision_s
            self.is_whole = False
            self._say(
                "continuing the withdrawal of this amount whose last request was at"
                f" {utc_time(last.time_s)}; to withdraw the amount again, repeat the command"
                " afterwards"
            )
            return
        if last and not self._open and limits.outflow:  # an earlier command may have begun this
            paid_at = min(limits.now, last.time_s + limits.waits.decision_s)
            if paid_at + limits.outflow.length_s > limits.now:
                self._paid = [PaidPart(last.units, paid_at)]
        parts = schedule(limits, units, self._paid)
        is_single = [part.amount for part in parts] == [units] and not (self._paid or self._open)
        if is_single or (is_exact and not wait):
            self._first = units
            self._say(vault_limits.delay_text(limits, units, limits.waits.decision_s))
        elif parts and parts[0].request_at <= limits.now and not self._open:
            self._first = parts[0].amount
        self.is_whole = self._first == units
        if parts:
            self._expect(limits, parts[0].paid_at, parts[0].request_at)
        if self.is_whole:
            return
        for line in vault_limits.schedule_lines(parts, limits.now, self._token):
            self._say(line)
        if sum(part.amount for part in parts) < units:
            self._say("the circuit breaker lets no more out; `keeper trade account exit` pays it")
        elif not wait:
            later = parts[1] if self._first else parts[0]
            self._say(
                f"repeat this command in {wait_text(later.request_at - limits.now)}, or add --wait"
            )

    async def request_first(self) -> list[dict[str, Any]]:
        """Request the part that is due now, and return its row."""
        return await self._request(self._first) if self._first else []

    @property
    def is_done(self) -> bool:
        """Whether all is paid, or the withdrawal has failed."""
        return not self._wanted

    async def advance(self) -> list[dict[str, Any]]:
        """Note a payment, or request the next part if it is due. Return any new row."""
        limits = await self._limits()
        balance, released = await session_of(self._settings).read(self._claim.chain, self._state)
        if self._open and released is not None:
            if not released:
                self._forget_total()
                return self._fail("the request was cancelled")
            if not self._is_queued or limits.now >= self._due_at:
                self._note_release(released, limits.now)
            return []
        largest = largest_payment(limits, 0)
        if self._open and self._open.units <= min(balance, balance if largest is None else largest):
            if limits.now < self._due_at + OVERDUE_S:
                return []
            delay = vault_limits.delay_text(limits, self._open.units, 0)
            return self._fail(f"the request stays open: {delay or 'keepers have not released it'}")
        if self._total and balance < self._wanted:
            return self._fail("the balance has fallen below the rest")
        self._wanted = min(self._wanted, balance)
        if not self._wanted:
            return []
        if (part := next_part(limits, self._wanted, self._paid)) is None:
            return self._fail("the circuit breaker lets nothing more leave this vault")
        if part.request_at > limits.now:
            return []
        self._expect(limits, part.paid_at, part.request_at)
        return await self._request(part.amount)

    def _note_release(self, units: int, now: int) -> None:
        self._paid.append(PaidPart(units, now))
        self._wanted = max(0, self._wanted - units)
        self._open = None
        if not self._wanted:
            self._forget_total()
        released, rest = (vault_limits.amount_text(it, self._token) for it in (units, self._wanted))
        self._say(f"{released} is released, and {rest} remains")

    def _forget_total(self) -> None:
        """Make the next command with this amount a new withdrawal."""
        last = read_requests(self._settings.home).get(self._place)
        if last and last.total:
            add_request(self._settings.home, msgspec.structs.replace(last, total=0, earlier=0))

    def _expect(self, limits: VaultLimits, paid_at: int, request_at: int) -> None:
        self._due_at = paid_at
        self._is_queued = paid_at > request_at + limits.waits.decision_s

    async def _request(self, units: int) -> list[dict[str, Any]]:
        claim = replace(self._claim, units=units)
        earlier = self._total and self._total - self._wanted
        row = await collect(
            self._settings, self._keys, claim, self._recipient, self._total, earlier
        )
        if row["error"]:
            self._wanted = 0
        else:
            self._open = read_requests(self._settings.home)[self._place]
        return [row]

    def _fail(self, error: str) -> list[dict[str, Any]]:
        error += f"; {vault_limits.amount_text(self._wanted, self._token)} is not paid"
        self._wanted = 0
        return [claim_row(replace(self._claim, units=0)) | {"transaction": "", "error": error}]

    async def _limits(self) -> VaultLimits:
        chain = self._spec.chain(self._claim.chain)
        read = partial(
            vault_limits.read_limits,
            spec=self._spec,
            chain=chain.with_vault(self._claim.contract),
            token=self._token,
            waits=expected_waits(self._spec)[chain.id],
        )
        return await session_of(self._settings).read(chain.id, read)

    async def _state(self, client: EvmChain) -> tuple[int, int | None]:
        """Return the balance, and once the last request has ended, the amount released since."""
        owner = account_of(self._keys, ROLE_BY_ACCOUNT_NAME[self._claim.account])
        account = self._spec.account(owner)
        vault = self._claim.contract
        token = self._token.address
        head = (await client.head()).ref
        data = encode_call("Vault", "balance_of", account, token)
        (balance,) = decode_result("Vault", "balance_of", await client.call(vault, data, head))
        if self._open is None or head.number < self._open.block:
            return balance, None
        cancel = Call(vault, encode_call("Vault", "cancel_withdraw", 0, token), owner)
        if (await client.simulate(cancel, head)).ok:
            return balance, None
        topics = WITHDRAW_REQUESTED_TOPIC, account, word(token)
        logs = await client.history([vault], BlockNumber(self._open.block), head, topics[:1])
        requested, released = 0, None
        for log in (log for log in logs if log.topics == topics):
            if not (amount := unsigned(log.data, 0)) and requested:  # 0 ends a request
                is_paid = address_at(log.data, 1) == self._recipient
                released = (released or 0) + (requested if is_paid else 0)
            requested = amount
        return balance, None if requested else released  # the logs can lag

    def _say(self, text: str) -> None:
        if text:
            print_progress(f"margin account on {known.chain_name(self._claim.chain)}: {text}")


async def follow(withdrawals: Sequence[MarginWithdrawal]) -> list[dict[str, Any]]:
    """Request each further part when it is due, and return the rows once all are released."""
    rows = []
    while unfinished := [withdrawal for withdrawal in withdrawals if not withdrawal.is_done]:
        await trio.sleep(POLL_S)
        for withdrawal in unfinished:
            try:
                rows += await withdrawal.advance()
            except FlowkeeperError as error:
                print_progress(f"the vault cannot be read, and is tried again: {error}")
    return rows
