"""Read the token and gas balances of the guard's account on every chain, and the gas prices.

On a chain with guarded accounts, the balances are part of the call that reads the positions. A
chain that only holds funds is read after `IDLE_S`, which is about 3,100 calls a day.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

import trio

from keeper.chain.gas_estimates import GasEstimates
from keeper.chain.head_age import HeadAge
from keeper.chain.port import Call, Chain, Fees, Simulation
from keeper.chain.reads import read
from keeper.common.abi import balance_of
from keeper.common.chains.facts import ASSUMED_DOLLARS, crash_fee
from keeper.common.errors import RemoteFault
from keeper.common.formatting import CHAINS
from keeper.common.observed import Observed
from keeper.common.timing.clock import CLOCK, NEVER, Clock, Instant
from keeper.common.units import WEI_PRICE_PER_MICRO_USD, ChainId, ceil_div
from keeper.transactions.reservations import Reservation, Reservations, TokenUse
from keeper.venues.loans.gas_reserve import GasNeed

NOT_READ = "it has not been read yet"
IDLE_S, URGENT_S, RETRY_S = 27, 6, 10
"""The time between two reads of a chain: normally, while a rescue is near, and after an error.
The first lets a status show withdrawn funds within 30 s."""
FEES_IDLE_S, FEES_URGENT_S = 1_800, 60
TIMEOUT_S = 20
KEPT_S = 900
"""The time for which funds stay reserved for an account that is no longer read."""
DEFAULT_NATIVE_PRICE = ASSUMED_DOLLARS["ETH"] * 10**8


@dataclass(frozen=True, slots=True)
class ChainFunds:
    """The guard account on one chain, at one block.

    Args:
        number, timestamp, base_fee: of that block.
        native: its balance for gas, in wei.
        tokens: its balances by token.
        read_at: the instant of the last attempt to read.
        error: why that attempt failed; the other fields are then older.
        age: of that block when it was read.
        unread: the tokens whose balance could not be read, and is therefore older.
        views: the results of the calls that `Balances.watch` named.
        liquidity: the outputs of those that `Balances.watch_liquidity` named.
    """

    number: int = 0
    timestamp: int = 0
    base_fee: int = 0
    native: int = 0
    tokens: Mapping[bytes, int] = field(default_factory=dict)
    read_at: Instant = NEVER
    error: str = NOT_READ
    age: HeadAge = field(default_factory=HeadAge)
    views: Mapping[Call, Simulation] = field(default_factory=dict)
    unread: frozenset[bytes] = frozenset()
    liquidity: Mapping[Call, bytes] = field(default_factory=dict)

    def doubt(self, token: bytes) -> str:
        """Return why a token's balance may not be the present one, or an empty string."""
        return self.age.stale or ("the token's `balanceOf` fails" if token in self.unread else "")

    def is_worse_than(self, earlier: ChainFunds) -> bool:
        """Return whether a balance has fallen, or a view has changed other than by accruing."""
        amounts = ((self.tokens.get(token, 0), old) for token, old in earlier.tokens.items())
        views = ((self.views.get(call, old), old) for call, old in earlier.views.items())
        return (
            self.native < earlier.native
            or any(new < old for new, old in amounts)
            or any(
                new.output < old.output if len(old.output) == 32 else new.output != old.output
                for new, old in views
            )
        )


class Balances:
    """Reads one account on all chains.

    Args:
        chains: those that have endpoints.
        account: the address that holds the guard's funds on each of them.
        clock: measures the ages.
        gas: the keeper's gas estimates.
        reservations: the account's.
        idle_s: the time between two reads while no rescue is near.
    """

    def __init__(
        self,
        chains: Mapping[ChainId, Chain],
        account: bytes,
        clock: Clock = CLOCK,
        gas: GasEstimates | None = None,
        reservations: Reservations | None = None,
        idle_s: float = IDLE_S,
    ) -> None:
        self._idle_s = idle_s
        self.chains, self.account, self.clock = chains, account, clock
        self.funds = {chain: ChainFunds() for chain in chains}
        self.native_prices: dict[ChainId, int] = {}
        self._tracked: dict[ChainId, dict[bytes, Call]] = {}
        self._watched: dict[ChainId, tuple[Call, ...]] = {}
        self._liquidity: dict[ChainId, dict[str, tuple[Call, ...]]] = {}
        # Without new fees, the last tip and the base fee of the balances' block still give a price.
        self._fees = {
            chain: Observed(partial(self._read_fees, chain), timeout_s=TIMEOUT_S, clock=clock)
            for chain in chains
        }
        self._urgent_until: float = NEVER
        self.gas, self.reservations = gas or GasEstimates(), reservations or Reservations()
        self._kept: dict[bytes, tuple[int, Sequence[tuple[ChainId, bytes]], float]] = {}
        self.reservations.register(TokenUse.GUARDED, self._kept_rows)

    def keep(self, subject: bytes, units: int, places: Sequence[tuple[ChainId, bytes]]) -> None:
        """Reserve what a guarded account may need, from some chains' tokens in this order."""
        self._kept[subject] = units, places, self.clock.now() + KEPT_S

    def _kept_rows(self, chain: ChainId) -> Iterator[Reservation]:
        """Spread each need over its places' balances. The first place takes what they lack."""
        now, taken = self.clock.now(), Counter[tuple[ChainId, bytes]]()
        self._kept = {subject: row for subject, row in self._kept.items() if now < row[2]}
        for subject, (units, places, _) in self._kept.items():
            parts = Counter[tuple[ChainId, bytes]]()
            for at, token in places:
                left = self.funds[at].tokens.get(token, 0) - taken[at, token]
                parts[at, token] = max(min(units - parts.total(), left), 0)
            parts.update(dict.fromkeys(places[:1], units - parts.total()))
            taken.update(parts)
            yield from (
                Reservation(subject, token, part)
                for (at, token), part in parts.items()
                if at == chain
            )

    def reserved(self, chain: ChainId) -> Mapping[bytes, int]:
        """Return the units of each token that the account's other users have reserved."""
        block = self.funds[chain].number
        return self.reservations.reserved(chain, block, beyond=(TokenUse.RESCUE, TokenUse.GUARDED))

    def track(self, chain: ChainId, token: bytes) -> bool:
        """Include a token in the readings of a chain; return whether it is new."""
        tokens = self._tracked.setdefault(chain, {})
        if token in tokens:
            return False
        tokens[token] = Call(token, balance_of(self.account))
        self.funds[chain] = replace(self.funds[chain], read_at=NEVER)
        return True

    def watch(self, chain: ChainId, calls: Sequence[Call]) -> None:
        """Replace the view calls that every reading of a chain includes."""
        if not set(calls) <= set(self._watched.get(chain, ())):
            self._tracked.setdefault(chain, {})
            self.funds[chain] = replace(self.funds[chain], read_at=NEVER)
        self._watched[chain] = tuple(calls)

    def watch_liquidity(self, chain: ChainId, calls: Iterable[Call], subject: str = "") -> None:
        """Replace a subject's views of pools, vaults or bridges. They cause no reading."""
        self._liquidity.setdefault(chain, {})[subject] = tuple(calls)

    @property
    def in_use(self) -> list[ChainId]:
        """The chains where an account borrows, or from which funds could reach one."""
        return list(self._tracked)

    @property
    def urgent(self) -> bool:
        """Whether an account was recently close to needing help, or a transfer was leaving."""
        return self.clock.now() < self._urgent_until

    def poll_faster(self) -> None:
        """Refresh balances, fees and quotes more often for a while."""
        self._urgent_until = self.clock.now() + 2 * URGENT_S

    async def read(
        self, chain: ChainId, calls: Sequence[Call] = ()
    ) -> tuple[ChainFunds, list[bytes]]:
        """Read the balances and more view calls in one request. A failed call's output is empty.

        Raises:
            RemoteFault: the chain cannot be read.
        """
        tokens, watched = dict(self._tracked.get(chain, {})), self._watched.get(chain, ())
        groups = self._liquidity.get(chain, {}).values()
        liquidity = dict.fromkeys(call for group in groups for call in group)
        asked = [*tokens.values(), *calls, *watched, *liquidity]
        try:
            reading = await read(self.chains[chain], asked, balances=[self.account])
        except RemoteFault as fault:
            self._record_failure(chain, str(fault))
            raise
        outputs = [result.output if result.ok else b"" for result in reading.results]
        # A failed call is not a balance of zero, which could make the guard sell collateral.
        previous = self.funds[chain].tokens
        token_balances = {
            token: int.from_bytes(output[:32], "big") if output else previous.get(token, 0)
            for token, output in zip(tokens, outputs, strict=False)
        }
        complete = len(tokens) == len(self._tracked.get(chain, ()))
        complete &= watched == self._watched.get(chain, ())
        end = len(tokens) + len(calls)
        funds = self.funds[chain] = ChainFunds(
            reading.number, reading.timestamp, reading.base_fee, reading.balances[0],
            token_balances, self.clock.now() if complete else NEVER, "", reading.age,
            dict(zip(watched, reading.results[end:], strict=False)),
            frozenset(token for token, output in zip(tokens, outputs, strict=False) if not output),
            dict(zip(liquidity, outputs[end + len(watched) :], strict=True)),
        )  # fmt: skip
        return funds, outputs[len(tokens) : end]

    def _record_failure(self, chain: ChainId, error: str) -> None:
        self.funds[chain] = replace(self.funds[chain], read_at=self.clock.now(), error=error)

    def _interval_s(self, chain: ChainId) -> float:
        funds = self.funds[chain]
        if self.urgent:
            return URGENT_S
        return RETRY_S if funds.error or funds.age.stale else self._idle_s

    async def refresh(self, chain: ChainId) -> None:
        """Read a chain's balances and fees if they are due. A failed read is kept in `funds`."""
        if chain not in self._tracked:
            return
        funds = self.funds[chain]
        try:
            with trio.fail_after(TIMEOUT_S):
                if self.clock.age_s(funds.read_at) >= self._interval_s(chain):
                    funds, _ = await self.read(chain)
        except (RemoteFault, trio.TooSlowError) as fault:
            self._record_failure(chain, str(fault) or f"no answer within {TIMEOUT_S} s")
            return
        if not funds.error:
            await self._fees[chain].refresh(FEES_URGENT_S if self.urgent else FEES_IDLE_S)

    async def _read_fees(self, chain: ChainId) -> Fees:
        fees = await self.chains[chain].fees()
        self.gas.observe(chain, fees.amsterdam)
        return fees

    def gas_need(self, chain: ChainId, units: int, value: int = 0) -> GasNeed:
        """Compare the account's balance on a chain with the cost of some gas and some wei."""
        return GasNeed(chain, self.funds[chain].native, units, self.gas_price(chain), value)

    def gas_price(self, chain: ChainId) -> int:
        """Return the current price of gas in wei."""
        fees, base = self._fees[chain].value, self.funds[chain].base_fee
        return base if fees is None else (base or fees.base) + fees.tip

    def gas_cost(self, chain: ChainId, gas: int, wei: int = 0) -> int:
        """Return the µUSD that some gas and some wei are worth, rounded up."""
        total = gas * self.gas_price(chain) + wei
        return ceil_div(total * self.native_price(chain), WEI_PRICE_PER_MICRO_USD)

    def crash_surcharge(self, chain: ChainId, gas: int) -> int:
        """Return how many µUSD more some gas costs at the chain's crash fee than now."""
        price = self.gas_price(chain)
        return self.gas_cost(chain, 0, gas * (crash_fee(chain, price) - price))

    def to_wei(self, chain: ChainId, value: int) -> int:
        """Convert µUSD to a chain's native token, rounding down."""
        return value * WEI_PRICE_PER_MICRO_USD // self.native_price(chain)

    def native_price(self, chain: ChainId) -> int:
        """Return the native token's price in 10**-8 USD, if need be from another chain with it.

        The price on an unnamed chain may be that of any token, so no named chain takes it.
        """
        prices, token = self.native_prices, _native_token(chain)
        same = (
            price
            for other, price in prices.items()
            if _native_token(other) == token and (other in CHAINS or chain not in CHAINS)
        )
        return prices.get(chain) or max(same, default=0) or ASSUMED_DOLLARS[token] * 10**8


def _native_token(chain: ChainId) -> str:
    """Return the symbol of a chain's native token. On an unnamed chain it is taken to be ether."""
    return CHAINS[chain][1] if chain in CHAINS else "ETH"
