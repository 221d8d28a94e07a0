"""List an account's open and queued withdrawals, each with the reason why it is not paid.

The vault shows whether a request is open, however old it is. Only its event has the amount.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial

from keeper.chain.port import Log
from keeper.common.abi import word
from keeper.common.amounts import dollars
from keeper.common.units import symbol_text
from keeper.contracts.records.events import address_at, unsigned
from keeper.contracts.records.vault import WITHDRAW_REQUESTED_TOPIC
from keeper.flows.vault_limits import DUST, delay_text
from keeper.margin.withdrawal_limits import largest_payment
from keeper.settings.network import ChainSpec, Token
from keeper.settings.waits import wait_text
from keeper.snapshot.queries.outcomes import Refusal, RequestKind
from keeper.trader.account.keepers.silence import silence_text
from keeper.trader.account.logs import AccountLogs
from keeper.trader.account.queued_releases import limits_of, polled_releases
from keeper.trader.account.state import UnpaidWithdrawal
from keeper.trader.account.statement import Statement
from keeper.trader.connection.session import hex_of
from keeper.trader.connection.waits import waits_on
from keeper.trader.vault import balances as vault

OVERDUE_S = 300
"""Keepers that have not paid a request this long after it has become final are late."""
_QUEUED = "it is in the vault's queue, which delays amounts above its hourly limit"


def unpaid_withdrawals(
    logs: AccountLogs, statement: Statement, chain: ChainSpec
) -> Iterator[UnpaidWithdrawal]:
    """Yield the open requests and the queued releases in a chain's vaults."""
    connection = logs.connection
    for address in statement.vaults[chain.id]:
        (nonce,) = connection.read(chain.id, address, "Vault", "request_nonce", connection.account)
        if not nonce:
            continue
        for token in chain.tokens:
            is_open = partial(vault.has_open_request, connection, chain, address, token)
            # No request opens without a new nonce.
            if connection.seldom(("open", chain.id, address, token, nonce), is_open) and is_open():
                yield from _OpenRequest(logs, statement, chain, address, token).explained()
        held = tuple(leg for leg in statement.newest.legs if leg.key[:2] == (chain.id, address))
        for release in polled_releases(logs, chain, address, (nonce, held)):
            yield UnpaidWithdrawal(
                chain.id,
                hex_of(address),
                symbol_text(release.token.asset),
                release.token.decimals,
                release.amount,
                reason=_QUEUED,
                is_delayed=True,
            )


@dataclass(frozen=True, slots=True)
class _OpenRequest:
    logs: AccountLogs
    statement: Statement
    chain: ChainSpec
    vault: bytes
    token: Token

    def explained(self) -> Iterator[UnpaidWithdrawal]:
        """Yield the request, unless it has been paid during the reading."""
        chain, token = self.chain, self.token
        found = UnpaidWithdrawal(
            chain.id, hex_of(self.vault), symbol_text(token.asset), token.decimals
        )
        log = self._event()
        if log is None or not (amount := unsigned(log.data, 0)):
            # The newest event ends an earlier request if the endpoint's logs lag.
            reason = "its event is not read yet; a new request replaces it"
            found = replace(found, reason=reason, is_delayed=log is None)
        else:
            final = self.logs.connection.final_head(chain.id)
            is_final = log.block.number <= final.number
            obstacle = self._obstacle(log, is_final=is_final)
            if is_final and not obstacle:
                obstacle = self._lateness(log)
            usual = "keepers are about to pay it" if is_final else Refusal.NOT_FINAL.text
            found = replace(
                found, amount=amount, reason=obstacle or usual, is_delayed=bool(obstacle)
            )
        if not found.is_delayed or vault.has_open_request(
            self.logs.connection, chain, self.vault, token
        ):
            yield found

    def _event(self) -> Log | None:
        topics = WITHDRAW_REQUESTED_TOPIC, self.logs.connection.account, word(self.token.address)

        def newest(logs: list[Log]) -> Log | None:
            own = (log for log in logs if log.address == self.vault and log.topics == topics)
            return max(own, key=lambda log: (log.block.number, log.position), default=None)

        chain = self.chain
        read = self.statement.events.get(self.chain.id)
        if read and (log := newest(read.since((read.unread or 0) + 1))):
            return log
        read = self.logs.read(chain, chain.start_block)
        return newest(read.since((read.unread or 0) + 1))

    def _obstacle(self, log: Log, *, is_final: bool) -> str:
        connection, chain, token = self.logs.connection, self.chain, self.token
        amount, to, nonce = unsigned(log.data, 0), address_at(log.data, 1), unsigned(log.data, 2)
        place = chain.id, self.vault, token.asset
        held = sum(leg.size for leg in self.statement.legs if leg.key[:3] == place)
        if held < amount:
            return f"the account has only {vault.amount_text(held, token)} there; request less"
        if vault.holds_only_dust(self.statement):
            return f"{DUST}; `keeper trade account exit` pays any amount"
        limits = limits_of(connection, chain, self.vault, token)
        largest = largest_payment(limits, 0)
        if largest is not None and amount > largest:
            error = vault.above_limit(connection, chain, token, amount, largest, to)
            return f"{error.what}; {error.remedy}"
        if delay := delay_text(limits, amount, 0 if is_final else limits.waits.decision_s):
            return delay
        reported = self.statement.request(RequestKind.WITHDRAW, chain.id, nonce)
        if reported and reported.cause and reported.reason is not Refusal.NOT_FINAL:
            return reported.cause
        after = self.statement.without(*place, amount)
        if missing := after.missing(after.credits):
            return f"positions, credits or debts need about {dollars(missing)} of it"
        return ""

    def _lateness(self, log: Log) -> str:
        connection, chain = self.logs.connection, self.chain.id
        requested_at = connection.head(chain, log.block.number).timestamp
        age_s = connection.head(chain).timestamp - requested_at
        if age_s <= waits_on(connection, chain).longest_final_s + OVERDUE_S:
            return ""
        cause = silence_text(connection) or f"keepers have not paid it for {wait_text(age_s)}"
        return f"{cause}; `keeper trade account exit` needs no keeper"
