"""The interface between the liquidator's loop (the runner) and a venue, such as a lending protocol.

    events -> borrowers        reads at one block -> MarketView        step, receipts -> Call

These venues pay the first valid liquidation, so nothing here is agreed with other keepers. A
plug-in implements `Venue`. In each block, the runner asks it to check the next part of its
borrowers.

The helper contract liquidates with a flash loan, in one transaction.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from keeper.chain.concurrent import gather
from keeper.chain.evm.client import EvmChain
from keeper.chain.port import BlockRef, Chain, Fees, Header, Log, Receipt
from keeper.chain.port import Call as Read
from keeper.common.hashing import keccak
from keeper.common.plan import Step
from keeper.common.units import PPM
from keeper.contracts.port import Call
from keeper.transactions import fees
from keeper.transactions.executor import FEE_SCHEDULES
from keeper.transactions.profit import Coin, Price
from keeper.transactions.request import SenderRole
from policies import api
from policies.api import MarketView

WATCH_PPM = 1_200_000
"""The health factor below which an account counts as near liquidation."""
READS = 512
"""The number of calls that public endpoints accept in one batch. Venue plug-ins import it."""
CALL_GAS = 2_000_000
"""The gas limit of one read or quote. It bounds the work that another account's pool can cause."""


@dataclass(frozen=True, slots=True)
class Whole:
    """All steps of an act as one atomic call.

    Args:
        call: the call.
        coin: the price of the token in which the call returns its profit.
        returned_ppm: the share of its gas that is refunded for cleared storage.
        code: the contract's code for simulations, if it is not deployed yet.
    """

    call: Call
    coin: Price
    returned_ppm: int = 0
    code: bytes = b""

    def used(self, estimate: int) -> int:
        """Return the gas that is paid for, given the estimate before refunds."""
        return estimate * (PPM - self.returned_ppm) // PPM

    def gained(self, output: bytes) -> int:
        """Return µUSD before gas, from the call's output."""
        return int.from_bytes(output[:32], "big") * self.coin.price_e8 // self._unit

    @property
    def _unit(self) -> int:
        unit: int = 10 ** (self.coin.decimals + 2)
        return unit


@dataclass(frozen=True, slots=True, order=True)
class Near:
    """An account near liquidation: health factor in ppm, address, and debt in µUSD."""

    health_ppm: int
    user: bytes
    owed: int


class Venue(Protocol):
    """One venue on one chain."""

    shadow: bool
    """Whether nothing is sent. A missing helper contract is then simulated as if it existed."""

    lacks: str
    """The setup that live mode needs before it can send, or an empty text."""

    @property
    def chain(self) -> Chain:
        """The venue's chain."""
        ...

    @property
    def refused(self) -> str:
        """Why the venue refuses this keeper's liquidations, or an empty text."""
        ...

    @property
    def near(self) -> tuple[Near, ...]:
        """The accounts below `WATCH_PPM` among those that the last view read."""
        ...

    @property
    def addresses(self) -> tuple[bytes, ...]:
        """Contracts whose events name borrowers."""
        ...

    @property
    def topics(self) -> tuple[bytes, ...]:
        """The topics of the events that name borrowers."""
        ...

    @property
    def coins(self) -> Mapping[Coin, Price]:
        """The prices of the tokens that its transactions can move, as of the last view."""
        ...

    @property
    def allowances(self) -> tuple[tuple[bytes, bytes, int], ...]:
        """(token, spender, minimum amount) without which its next calls fail."""
        ...

    def people(self, logs: Iterable[Log]) -> frozenset[bytes]:
        """Return the borrowers that these events name."""
        ...

    async def view(self, users: Sequence[bytes], head: Header) -> MarketView:
        """Return users near liquidation at a block, their tasks, prices, own funds and depth.

        Raises:
            RemoteFault: the chain cannot be read.
            ValueError: a contract's response does not match its ABI.
        """
        ...

    def whole(self, steps: Sequence[Step]) -> Whole | None:
        """Return all steps as one call, or None where they have to be sent one by one."""
        ...

    def call(self, step: Step, before: Sequence[Receipt], tries: int = 0) -> Call:
        """Return the call of a step, given the receipts of those before it.

        Args:
            step: the step.
            before: receipts of the steps before it.
            tries: how often this step failed; a sale then accepts more slippage.
        """
        ...

    def acted(self, task: bytes) -> None:
        """Record that a task was acted on, so that the account's next task gets a new id."""
        ...

    def credited(self, receipts: Sequence[Receipt]) -> int:
        """Return µUSD earned inside the venue, which no token transfer shows."""
        ...


class OpenTasks:
    """Task ids: one per user, stable from the block in which the user became liquidatable.

    The executor, which sends transactions, recognises an act by this id, so a task gets a new one
    after each act. `place` identifies the market, so that the ids of two markets differ.
    """

    def __init__(self, place: bytes) -> None:
        self._place = place
        self._ids: dict[bytes, bytes] = {}
        self._salt = b""
        """Changes with each act, so that a block that is examined again does not repeat an id."""

    def id_of(self, user: bytes, at: BlockRef) -> bytes:
        """Return the id of a user's open task; a new one is derived from the block's hash.

        Policies order loans by this id. It begins with the user's hash, so that shadow and live
        mode spend a pool's depth on the same loans.
        """
        if user not in self._ids:
            unique = keccak(self._place + user + at.hash + self._salt)
            self._ids[user] = keccak(user)[:3] + unique[3:]
        return self._ids[user]

    def close(self, user: bytes) -> None:
        """Forget the user's task: it is healthy."""
        self._ids.pop(user, None)

    def acted(self, task: bytes) -> None:
        """Forget a task: it was acted on."""
        self._ids = {user: task_id for user, task_id in self._ids.items() if task_id != task}
        self._salt = keccak(self._salt + task)


def account_of(user: bytes) -> bytes:
    """Return the account id under which an address is shown to a policy."""
    return user.rjust(32, b"\0")


def user_of(step: Step) -> bytes:
    """Return the address behind a step's account.

    Raises:
        ValueError: the account is not one that `account_of` made.
    """
    account = dict(step.args).get("account")
    if not isinstance(account, bytes) or len(account) != 32 or any(account[:12]):
        raise ValueError(f"step {step.id!r} names no account of this venue")
    return account[12:]


def bytes_arg(step: Step, name: str) -> bytes:
    """Return an argument of a step that is bytes.

    Raises:
        ValueError: it is a number.
    """
    value = step.arg(name)
    if not isinstance(value, bytes):
        raise ValueError(f"step {step.id!r}: {name} is a number")
    return value


def int_arg(step: Step, name: str) -> int:
    """Return an argument of a step that is a number.

    Raises:
        ValueError: it is not a number.
    """
    value = step.arg(name)
    if not isinstance(value, int):
        raise ValueError(f"step {step.id!r}: {name} is not a number")
    return value


async def outputs(chain: Chain, reads: Sequence[Read], at: BlockRef) -> list[bytes]:
    """Return the outputs of reads at one block; a call that failed gives an empty one.

    The chain aggregates the reads, so pass as many at once as possible.
    """
    if not reads:
        return []
    if isinstance(chain, EvmChain):
        results = await chain.calls(reads, at, CALL_GAS)
    else:
        results = await chain.calls(reads, at)
    return [result.output if result.ok else b"" for result in results]


async def together(jobs: Sequence[Callable[[], Awaitable[None]]]) -> None:
    """Run jobs concurrently.

    Raises:
        RemoteFault: the first one that a job raised.
    """
    await gather(jobs)


def urgent_price(market: Fees) -> int:
    """Return the wei per gas that an urgent transaction pays."""
    return market.base + fees.first_offer(FEE_SCHEDULES[SenderRole.URGENT], market).tip


async def gas_of(chain: Chain, coin_price: int) -> api.Gas:
    """Return the gas price of an urgent transaction, with the native token's price."""
    return api.Gas(chain.id, urgent_price(await chain.fees()), coin_price)


def seed_of(at: BlockRef) -> int:
    """Return a view's random seed, which comes from the block's hash."""
    return int.from_bytes(at.hash[:8], "big")
