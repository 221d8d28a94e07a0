"""Start, follow and finish an exit, the withdrawal that needs no keeper.

    not started ─▶ waiting ─▶ ready ─┬─▶ paid
         ▲            │         │    └─▶ blocked by a position, an order or a credit on its chain
         ├─ challenged ◀────────┤
         └───── expired ◀───────┘

Each vault has its own exit. Every call reads the state from the chains and does what is due, so it
can be repeated. A vault does not show that an exit was challenged, so a file notes each start.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal, get_args

from keeper.common.amounts import format_units
from keeper.common.errors import FlowkeeperError, LocalError, UnreachableError
from keeper.common.storage.files import replace_file
from keeper.common.units import ChainId, symbol_text
from keeper.contracts import encode_call
from keeper.flows.vault_limits import amount_text, delay_s
from keeper.settings.network import ChainSpec, Token
from keeper.settings.waits import wait_text
from keeper.trader.account.logs import AccountLogs
from keeper.trader.account.newest import pending_orders, read_venue, vaults
from keeper.trader.account.queued_releases import queued_releases
from keeper.trader.connection.errors import RefusedError, StillPendingError
from keeper.trader.connection.receiver import check_payment
from keeper.trader.connection.session import Connection, ContractCall, hex_of
from keeper.trader.connection.waits import waits_on
from keeper.trader.vault.balances import cancel_withdrawal, has_open_request
from keeper.trader.venue.credit import lower_credit

ExitState = Literal[
    "unknown",
    "blocked",
    "challenged",
    "ready",
    "expired",
    "not started",
    "waiting",
    "paid",
    "empty",
]
"""The most urgent state comes first."""
NEEDS_ATTENTION: tuple[ExitState, ...] = ("unknown", "blocked", "challenged")
DUE: tuple[ExitState, ...] = ("challenged", "ready", "expired", "not started")
"""The states in which a transaction starts or finishes the exit."""
FOLLOW_PAUSE_S = 5.0
"""The first pause between two readings of an exit that is followed."""
_CHALLENGED = (
    "the exit has ended unpaid. Keepers challenge the exit of an account with a position, a credit"
    " or an unsettled loss on any chain, and any payment from the account also ends it. No new exit"
    " has started. Withdraw if keepers still run, or request the exit again now, which waits the"
    " whole delay again"
)
_SCOPE = (
    "an exit pays the vault's balances, but no unsettled profit and no share of a pool. Keepers"
    " grant no credit during it, and a paid withdrawal ends it"
)


@dataclass(frozen=True, slots=True)
class ExitAmount:
    """Tokens in their smallest unit, with the transaction that paid them, if any."""

    token: str
    decimals: int
    amount: int
    transaction: str = ""

    def __str__(self) -> str:
        return f"{format_units(self.amount, self.decimals)} {self.token}"


@dataclass(frozen=True, slots=True)
class VaultExit:
    """The exit from one vault.

    Args:
        ready_in_s: the time until it can be paid; for one that has not started, the whole delay.
        held, paid: the account's balances, and the payments of this call.
        reason: why it has this state, and what the owner can do.
        queued: released withdrawals in the vault's queue, which the exit takes back first.
    """

    chain: ChainId
    vault: str
    state: ExitState
    ready_in_s: int = 0
    held: tuple[ExitAmount, ...] = ()
    paid: tuple[ExitAmount, ...] = ()
    reason: str = ""
    queued: tuple[ExitAmount, ...] = ()

    def __str__(self) -> str:
        facts = [f"paid {', '.join(map(str, self.paid))}"] if self.paid else []
        if self.held:
            facts.append(f"the exit of {', '.join(map(str, self.held))} is {self.state}")
        if self.queued:
            facts.append(f"{', '.join(map(str, self.queued))} waits in the vault's queue")
        return f"chain {self.chain}: {'; '.join(filter(None, [*facts, self.reason]))}"


@dataclass(frozen=True, slots=True)
class AccountExit:
    """The vaults in which the account has or had funds. `state` is the most urgent of theirs."""

    state: ExitState
    vaults: tuple[VaultExit, ...]
    notes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class _Obligation:
    """Something at a venue that blocks an exit. The client can give back an `is_idle_credit`."""

    chain: ChainSpec
    text: str
    is_idle_credit: bool = False


class Exits:
    """The exits of one account from the vaults of some chains. `folder` holds the noted starts."""

    def __init__(self, connection: Connection, folder: Path, chains: Sequence[ChainSpec]) -> None:
        self._connection = connection
        self._folder = folder / "exits"
        self._logs = AccountLogs(connection, folder / "events")
        self._chains = [chain for chain in chains if chain.vault]

    def read(self) -> AccountExit:
        """Return the state of each exit. Nothing is sent."""
        return self._summary(list(self._read_all()))

    def advance(self, to: bytes, *, restart: bool = False) -> AccountExit:
        """Start and pay what is due. A failure on one chain does not stop the others.

        A challenged exit is reported once, and started by the next call or with `restart`.
        """
        check_payment(self._connection, to)
        exits = list(self._read_all())
        if queued := [one for one in exits if one.queued]:
            for one in queued:
                self._take_back(one)
            exits = list(self._read_all())
        if any(one.state in (*DUE, "blocked") for one in exits):
            self._give_back_credits()
        return self._summary([self._advance(one, to, restart) for one in exits])

    def follow(self, to: bytes) -> AccountExit:
        """Advance until nothing is waiting, and return every payment that was made meanwhile."""
        result = self.advance(to)
        while waits := [one.ready_in_s for one in result.vaults if one.state == "waiting"]:
            if any(one.state == "challenged" for one in result.vaults):
                break
            self._wait_for_change(result, min(waits))
            result = self._joined(result, self.advance(to))
        return result

    def cancel(self) -> AccountExit:
        """End each exit, so that the account can get credit again."""
        for chain in self._chains:
            for address in vaults(self._connection, chain):
                self._cancel(chain, address)
        return self.read()

    def _wait_for_change(self, result: AccountExit, expected_s: int) -> None:
        waiting = [one for one in result.vaults if one.state == "waiting"]

        def has_changed() -> bool | None:
            states = (self._read(*self._place(one)).state for one in waiting)
            return any(state != "waiting" for state in states) or None

        self._connection.wait(
            "the exit delay",
            has_changed,
            "repeat the command later",
            extra_s=expected_s,
            first_pause_s=FOLLOW_PAUSE_S,
            expected_s=expected_s,
        )

    def _joined(self, earlier: AccountExit, later: AccountExit) -> AccountExit:
        exits = {(one.chain, one.vault): one for one in earlier.vaults if one.paid}
        for one in later.vaults:
            place = one.chain, one.vault
            before = exits[place].paid if place in exits else ()
            exits[place] = replace(one, paid=before + one.paid)
        return self._summary(list(exits.values()))

    def _summary(self, exits: Sequence[VaultExit]) -> AccountExit:
        exits = [one for one in exits if one.state != "empty"]
        states = {one.state for one in exits}
        notes = [_SCOPE] if exits else []
        if states - {"paid"}:
            notes += [
                f"{obligation.text}. Until then, the vault there pays no exit, and running keepers"
                " challenge the exit on every chain"
                for obligation in self._obligations()
            ]
        if self._connection.spec.has_bitcoin_chain:
            notes.append("bitcoin has its own exit: `keeper trade bitcoin exit`")
        state: ExitState = min(states, key=get_args(ExitState).index, default="empty")
        return AccountExit(state, tuple(exits), tuple(notes))

    def _place(self, one: VaultExit) -> tuple[ChainSpec, bytes]:
        return self._connection.chain(one.chain), bytes.fromhex(one.vault[2:])

    def _read_all(self) -> Iterator[VaultExit]:
        for chain in self._chains:
            try:
                yield from [self._read(chain, at) for at in vaults(self._connection, chain)]
            except FlowkeeperError as error:
                yield VaultExit(chain.id, hex_of(chain.vault), "unknown", reason=str(error))

    def _read(self, chain: ChainSpec, address: bytes) -> VaultExit:
        connection, account = self._connection, self._connection.account

        def view(function: str, *args: object) -> tuple[int, ...]:
            return connection.read(chain.id, address, "Vault", function, *args)

        def seconds(delay: int) -> int:
            return delay_s(connection.spec, chain, waits_on(connection, chain.id), delay)

        held = tuple(
            _amount(token, balance)
            for token in chain.tokens
            if (balance := view("balance_of", account, token.address)[0])
        )
        releases = queued_releases(self._logs, chain, address)
        queued = tuple(_amount(release.token, release.amount) for release in releases)
        found = VaultExit(chain.id, hex_of(address), "empty", held=held, queued=queued)
        if not (held or queued):
            return found
        head = connection.head(chain.id)
        now = connection.spec.clock(head.number, head.timestamp)
        (ready,) = view("exit_at", account)
        _, delay = view("delays")
        expires = connection.spec.contracts.counts_seconds  # not in contract version 1
        unstarted = replace(found, state="not started", ready_in_s=seconds(delay))
        if not ready:
            started = self._noted_block(chain, address)
            if started is None:
                return replace(unstarted, reason=f"it takes {wait_text(seconds(delay))}")
            if head.number < started:
                raise UnreachableError("the endpoint has not seen the exit's start yet")
            return replace(unstarted, state="challenged", reason=_CHALLENGED)
        if expires and now > ready + delay:
            reason = f"it must be started again, and then takes {wait_text(seconds(delay))}"
            return replace(unstarted, state="expired", reason=reason)
        if now < ready:
            reason = f"finish it in {wait_text(seconds(ready - now))}"
            reason += f", and then within {wait_text(delay)}" if expires else ""
            return replace(found, state="waiting", ready_in_s=seconds(ready - now), reason=reason)
        reason = f"it expires in {wait_text(ready + delay - now)}" if expires else ""
        if (obligation := self._obligation(chain)) and not obligation.is_idle_credit:
            reason = "; ".join(filter(None, [obligation.text, reason]))
            return replace(found, state="blocked", reason=reason)
        return replace(found, state="ready", reason=reason)

    def _advance(self, one: VaultExit, to: bytes, restart: bool) -> VaultExit:
        chain, address = self._place(one)
        try:
            if one.queued and not one.held:
                raise RefusedError("the queued withdrawal could not be taken back")
            if one.state == "ready":
                check_payment(self._connection, to, chain.id)
                return self._finish(one, to)
            if one.state == "expired":
                started = self._start(chain, address)
                reason = "the last exit had expired, so a new one waits the whole delay again"
                return replace(started, reason=f"{reason}; {started.reason}")
            if one.state == "not started" or (one.state == "challenged" and restart):
                return self._start(chain, address)
            if one.state == "challenged":
                self._forget(chain, address)
            elif one.state == "empty" and self._noted_block(chain, address) is not None:
                self._cancel(chain, address)  # the last call was interrupted after its payments
        except FlowkeeperError as error:
            return _failed(one, error)
        return one

    def _take_back(self, one: VaultExit) -> None:
        """Return a vault's queued releases to the account, because only keepers finish them."""
        connection, (chain, address) = self._connection, self._place(one)
        try:
            for release in queued_releases(self._logs, chain, address):
                data = encode_call("Vault", "take_back", connection.index, release.leaf)
                description = f"take {amount_text(release.amount, release.token)} out of the queue"
                connection.send(chain.id, [ContractCall(address, data)], description)
        except FlowkeeperError as error:
            connection.progress(f"warning: a queued withdrawal was not taken back: {error}")

    def _start(self, chain: ChainSpec, address: bytes) -> VaultExit:
        connection = self._connection
        call = ContractCall(address, encode_call("Vault", "start_exit", connection.index))
        block = connection.send(chain.id, [call], "start the exit").block
        with suppress(OSError, LocalError):  # a challenged exit then counts as not started
            self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            replace_file(self._note(chain, address), str(block).encode())
        return connection.wait("the endpoint to show the exit", lambda: self._read(chain, address))

    def _finish(self, one: VaultExit, to: bytes) -> VaultExit:
        """Pay each token, and then end the exit or start one for tokens that came after it."""
        chain, address = self._place(one)
        paid = list[ExitAmount]()
        rest = list[ExitAmount]()
        failure = None
        for held in one.held:
            try:
                payment = self._pay(chain, address, held, to)
            except FlowkeeperError as error:
                if not (isinstance(error, RefusedError) and "vault: nothing to" in error.reason):
                    failure = error
                rest.append(held)
                continue
            paid.append(payment)
            if payment.amount < held.amount:
                rest.append(replace(held, amount=held.amount - payment.amount))
        one = replace(one, state="paid", held=tuple(rest), paid=tuple(paid), reason="")
        if one.queued and not failure:
            failure = RefusedError("the queued withdrawal could not be taken back")
        if failure:  # a new start would delay the token that has failed
            return _failed(one, failure)
        try:
            if not rest:
                for token in chain.tokens:  # such a request would take the next deposit
                    if has_open_request(self._connection, chain, address, token):
                        cancel_withdrawal(self._connection, chain, token, address)
                self._cancel(chain, address)
                return one
            started = self._start(chain, address)
        except FlowkeeperError as error:
            return _failed(one, error)
        reason = f"it came after the last exit's start, so a new one has begun; {started.reason}"
        return replace(started, paid=one.paid, reason=reason)

    def _pay(self, chain: ChainSpec, address: bytes, held: ExitAmount, to: bytes) -> ExitAmount:
        connection = self._connection
        token = connection.token(chain, held.token)
        data = encode_call("Vault", "exit", connection.index, token.address, to)
        connection.call(chain.id, address, data)
        description = f"finish the exit of {amount_text(held.amount, token)}"
        receipt = connection.send(chain.id, [ContractCall(address, data)], description)
        transfers = [log for log in receipt.logs if log.address == token.address]
        amount = int.from_bytes(transfers[-1].data[:32]) if transfers else held.amount
        return replace(held, amount=amount, transaction=receipt.transaction)

    def _cancel(self, chain: ChainSpec, address: bytes) -> None:
        connection = self._connection
        if connection.read(chain.id, address, "Vault", "exit_at", connection.account)[0]:
            call = ContractCall(address, encode_call("Vault", "cancel_exit", connection.index))
            connection.send(chain.id, [call], "end the exit")
        self._forget(chain, address)

    def _obligations(self) -> Iterator[_Obligation]:
        for chain in self._connection.venues:
            try:
                if obligation := self._obligation(chain):
                    yield obligation
            except FlowkeeperError as error:
                text = f"any position on chain {chain.id} must be closed, but is unknown: {error}"
                yield _Obligation(chain, text)

    def _obligation(self, chain: ChainSpec) -> _Obligation | None:
        connection, account = self._connection, self._connection.account
        if not (chain.contract("Perps") and read_venue(connection, chain, "engaged", account)[0]):
            return None
        ((_, _, expiry, markets),) = read_venue(connection, chain, "credit", account)
        if pending_orders(connection, chain):
            command = f"keeper trade account fill --chain {chain.id}"
            return _Obligation(chain, f"fill the order on chain {chain.id} with `{command}`")
        if markets:
            command = f"keeper trade account order MARKET SIZE --close --chain {chain.id}"
            text = f"close the position on chain {chain.id} with `{command}`, which needs no keeper"
            return _Obligation(chain, text)
        if connection.spec.contracts_on(chain.id).lowers_credit_freely:
            text = f"the exit first gives back the credit on chain {chain.id}"
            return _Obligation(chain, text, is_idle_credit=True)
        waits, left = waits_on(connection, chain.id), max(0, expiry - connection.clock(chain.id))
        wait = wait_text(delay_s(connection.spec, chain, waits, left))
        return _Obligation(chain, f"the credit on chain {chain.id} expires in {wait}")

    def _give_back_credits(self) -> None:
        for obligation in self._obligations():
            try:
                if obligation.is_idle_credit:
                    lower_credit(self._connection, obligation.chain, 0)
            except FlowkeeperError as error:
                self._connection.progress(f"warning: the credit was not given back: {error}")

    def _note(self, chain: ChainSpec, address: bytes) -> Path:
        return self._folder / f"{self._connection.index}-{chain.id}-{address.hex()}"

    def _noted_block(self, chain: ChainSpec, address: bytes) -> int | None:
        try:
            return int(self._note(chain, address).read_bytes())
        except OSError, ValueError:
            return None

    def _forget(self, chain: ChainSpec, address: bytes) -> None:
        with suppress(OSError):
            self._note(chain, address).unlink()


def _amount(token: Token, amount: int) -> ExitAmount:
    return ExitAmount(symbol_text(token.asset), token.decimals, amount)


def _failed(one: VaultExit, error: FlowkeeperError) -> VaultExit:
    state: ExitState = "blocked" if isinstance(error, RefusedError) else "unknown"
    return replace(one, state=state, reason=str(error))


def run_exit(connection: Connection, folder: Path, chain: ChainSpec, *, cancel: bool) -> str:
    """Start, pay or cancel the exits on one chain for the owner, and return the outcome.

    Raises:
        RefusedError: an exit is blocked.
        StillPendingError: its state is unknown.
    """
    exits = Exits(connection, folder, [chain])
    result = exits.cancel() if cancel else exits.advance(connection.owner, restart=True)
    outcome = "; ".join(map(str, result.vaults)) or f"nothing is left on chain {chain.id}"
    if result.state == "blocked":
        raise RefusedError(outcome)
    if result.state == "unknown":
        raise StillPendingError(outcome)
    return outcome
