"""Check on the chains what a standby order depends on: its keeper's funds, and the committee.

A duty proves only that a keeper has promised a rescue. The rules cannot see its inventory, so the
client compares that with all duties of the same account. A keeper's answer lists those.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from keeper.chain.port import Call
from keeper.chain.reads import read
from keeper.common.abi import balance_of, calldata
from keeper.common.amounts import format_units
from keeper.common.chains.facts import crash_fee
from keeper.common.formatting import count, gas, utc_time
from keeper.common.hex_input import read_bytes
from keeper.common.timing.clock import CLOCK
from keeper.common.units import symbol_text
from keeper.contracts import standby
from keeper.settings.network import ChainSpec, Token
from keeper.snapshot.queries.objects import DutyLiability
from keeper.trader.connection.session import Connection, hex_of
from keeper.trader.standby.quote import CONTRACT
from keeper.transactions.lifecycle import MAX_IN_FLIGHT

UNKNOWABLE = (
    "the chains cannot show that the keeper is running, that it controls the account that it"
    " named, or that it will keep the funds; the list of its duties is a keeper's unverified answer"
)
UNVERIFIED = "IT IS UNKNOWN WHETHER THE KEEPER CAN PAY"


@dataclass(frozen=True, slots=True)
class KeeperCover:
    """A keeper's account on the loan's chain at one block, beside all its duties there.

    Args:
        account: the address that its bid named.
        block: the block that was read.
        duties: their number, in all tokens.
        required: the unspent budgets of those in the order's token.
        balance, allowance: of that token; the allowance is that of `Standby`.
        gas_wei, required_gas_wei: its native balance, and the cost of all fills at a crash's fee.
        refusal: why the token refuses a simulated transfer of the account, or "".
    """

    account: str
    block: int
    duties: int
    required: int
    balance: int
    allowance: int
    gas_wei: int
    required_gas_wei: int
    refusal: str = ""

    def shortfalls(self, token: Token, chain: int) -> list[str]:
        """Return each reason why the keeper could not fill all its duties in a crash."""
        needs, holds, allows = (
            f"{format_units(units, token.decimals)} {symbol_text(token.asset)}"
            for units in (self.required, self.balance, self.allowance)
        )
        found = [f"the token refuses its transfers: {self.refusal}"] if self.refusal else []
        if self.balance < self.required:
            found.append(f"its duties can take {needs}, and it holds {holds}")
        elif self.allowance < self.required:
            found.append(f"its duties can take {needs}, and it has approved {allows}")
        if self.gas_wei < self.required_gas_wei:
            found.append(
                f"it needs {gas(self.required_gas_wei, chain)} for {count(self.duties, 'fill')} in"
                f" a crash, and holds {gas(self.gas_wei, chain)}"
            )
        return [f"THE KEEPER ON DUTY MAY BE UNABLE TO PAY: {text}" for text in found]


def read_cover(
    connection: Connection,
    terms: standby.StandbyTerms,
    payee: str,
    liabilities: Sequence[DutyLiability],
) -> KeeperCover | str:
    """Return the cover of an order's duty, or why it is unknown. The order counts by its terms."""
    chain, own = terms.loan_chain, hex_of(terms.id(connection.spec.id))
    rows = {row.order: row for row in liabilities if (row.payee, row.chain) == (payee, chain)}
    rows[own] = DutyLiability(own, payee, chain, hex_of(terms.debt_token), terms.budget)
    if not all(row.token for row in rows.values()):
        return "the keeper that answered has not read the locks of its other duties"
    try:
        account, orders = read_bytes(payee, 20), [read_bytes(order, 32) for order in rows]
    except ValueError as error:
        return f"the keeper's answer is malformed: {error}"
    contract = connection.address(connection.chain(chain), CONTRACT)
    calls = [
        Call(terms.debt_token, balance_of(account)),
        Call(terms.debt_token, calldata("allowance(address,address)", account, contract)),
        *(Call(contract, standby.progress_data(order)) for order in orders),
    ]
    reading = connection.run(chain, lambda client: read(client, calls, balances=[account]))
    if reading.age.stale:
        return reading.age.stale
    if not all(result.ok and result.output for result in reading.results):
        return "the token or the contract refuses a read"
    balance, allowance, *outputs = (result.output for result in reading.results)
    unspent = [
        (row.token, row.budget - progress.filled)
        for row, progress in zip(
            rows.values(), map(standby.StandbyProgress.decode, outputs), strict=True
        )
        if not progress.cancelled_at and progress.filled < row.budget
    ]
    refusal = ""
    if held := int.from_bytes(balance[:32]):
        data = calldata("transfer(address,uint256)", contract, min(held, terms.budget))
        sent = connection.run(
            chain, lambda client: client.simulate(Call(terms.debt_token, data, account))
        )
        if not sent.ok or (sent.output and not any(sent.output)):
            refusal = sent.reason or "it gives no reason"
    fee = crash_fee(chain, reading.base_fee or connection.head(chain).base_fee)
    return KeeperCover(
        payee,
        reading.number,
        len(unspent),
        sum(amount for token, amount in unspent if token == rows[own].token),
        held,
        int.from_bytes(allowance[:32]),
        reading.balances[0],
        standby.gas_of_fills(len(unspent), MAX_IN_FLIGHT) * fee,
        refusal,
    )


@dataclass(frozen=True, slots=True)
class CommitteeChanges:
    """The committee that controls a lock, compared with the one that this machine saw first.

    Args:
        members: their addresses now.
        joined, left: the differences.
        since: the time of the lock, or of the first look from another machine.
        pending_at: when a proposed next committee can take over; 0 without one.
    """

    members: tuple[str, ...]
    joined: tuple[str, ...]
    left: tuple[str, ...]
    since: int
    pending_at: int = 0

    @property
    def text(self) -> str:
        """The changes as a clause."""
        changes = f"{len(self.joined)} joined and {len(self.left)} left"
        text = f"{count(len(self.members), 'member')}; "
        text += (
            f"{changes if self.joined or self.left else 'unchanged'} since {utc_time(self.since)}"
        )
        if self.pending_at:
            text += f"; a next committee is proposed for {utc_time(self.pending_at)}"
        return text

    @property
    def warning(self) -> str:
        """The reason to act, once a third has changed: that many can stop every decision."""
        if 3 * max(len(self.joined), len(self.left)) < max(len(self.members), 1):
            return ""
        return (
            f"THE COMMITTEE HAS CHANGED ({self.text}), and a quorum can take the lock; cancel, and"
            " lock anew if you trust the new members"
        )


def first_committee(
    connection: Connection, chain: ChainSpec, folder: Path, order: str
) -> tuple[int, int]:
    """Return the epoch that this machine saw first for an order, and when. `folder` keeps both."""
    path = folder / f"standby-committee-{order}.json"
    with suppress(OSError, ValueError, TypeError):
        epoch, since = json.loads(path.read_text())
        return int(epoch), int(since)
    contract = connection.address(chain, "Committee")
    first = connection.read_word(chain.id, contract, "current()"), CLOCK.unix_s()
    with suppress(OSError):
        folder.mkdir(parents=True, exist_ok=True)
        path.write_text(json.dumps(first))
    return first


def read_committee(
    connection: Connection, chain: ChainSpec, folder: Path, order: str
) -> CommitteeChanges:
    """Return the committee on an order's funding chain, with its changes."""
    contract = connection.address(chain, "Committee")

    def word(signature: str) -> int:
        return connection.read_word(chain.id, contract, signature)

    def members(epoch: int) -> tuple[str, ...]:
        (addresses,) = connection.read(chain.id, contract, "Committee", "members", epoch)
        return tuple(address.lower() for address in addresses)

    (first, since), epoch = first_committee(connection, chain, folder, order), word("current()")
    now = members(epoch)
    before = now if first == epoch else members(first)
    return CommitteeChanges(
        now,
        tuple(member for member in now if member not in before),
        tuple(member for member in before if member not in now),
        since,
        word("ready_at()") if word("pending()") > epoch else 0,
    )
