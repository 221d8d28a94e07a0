"""A liquidator's costs of speed: polling, a priority fee, and sending without a simulation.

A transaction that is sent without a simulation saves one round trip, and pays for its gas if it
reverts. Its highest possible fee is therefore reserved from a daily limit before it is sent.
"""

from dataclasses import dataclass, replace

import trio

from keeper.chain.port import Fees, Header, Simulation
from keeper.chain.preflight import Preflight
from keeper.common.schedule import Schedule
from keeper.common.storage.store import Store
from keeper.common.timing.clock import CLOCK
from keeper.common.units import PPM, WEI_PRICE_PER_MICRO_USD
from keeper.transactions.preparation import PreparedTransaction
from keeper.venues.close_contract import GAS_REFUND_PPM
from keeper.venues.port import urgent_price
from keeper.venues.settings import Speed

SIGNING_STATE_S = 60.0
"""How often the nonce, the fees and the balance are read. Twice this age makes them unusable."""
MIN_ASSUMED_GAS = 600_000
"""Without a simulation, a call is assumed to need this much, or twice as much as the last one."""
TIP_BALANCE_DIVISOR = 8
"""A tip takes at most this fraction of the account's balance, so that more acts can follow."""
_DAY_S = 86_400


@dataclass(frozen=True, slots=True)
class Haste:
    """How one act is sent.

    Args:
        tip_wei: the least priority fee of the whole transaction.
        gas_units: the gas over which that fee is spread.
        assumed: replaces the reads before signing, or None to read and estimate first.
        needs_call: whether `assumed` may be used only after the call has succeeded within its gas.
            A node runs a call once, but many times for an estimate.
        is_race: outside live mode, whether live mode would try to send it without a simulation.
    """

    tip_wei: int = 0
    gas_units: int = 1
    assumed: PreparedTransaction | None = None
    needs_call: bool = False
    is_race: bool = False

    def tip_per_gas(self, estimate: int = 0) -> int:
        """Return the least priority fee in wei per gas, given a simulation's gas before refunds."""
        used = 0 if self.assumed else estimate * (PPM - GAS_REFUND_PPM) // PPM
        return self.tip_wei // max(self.gas_units, used)

    @property
    def assumed_gas(self) -> int:
        """The gas that the call is taken to need if it is not estimated."""
        return max(MIN_ASSUMED_GAS, 2 * self.gas_units)

    def highest_fee(self, fees: Fees) -> int:
        """Return the most wei that the call can cost if it is not estimated."""
        # The gas limit is a quarter higher, and the base fee may double until it is mined.
        price = fees.base + max(urgent_price(fees), fees.base + self.tip_per_gas())
        gas = self.assumed_gas * 5 // 4
        return gas * price + fees.rollup_fee(gas)


class Hastener:
    """Chooses the `Haste` of one venue's acts, and keeps their losses within the daily limit."""

    def __init__(self, store: Store, venue: str, speed: Speed) -> None:
        store.table(
            "venue_lost_gas",
            1,
            "CREATE TABLE venue_lost_gas (task BLOB PRIMARY KEY, venue TEXT, at INTEGER,"
            " uusd INTEGER)",
            added=True,
        )
        self._store, self._venue, self.speed = store, venue, speed
        self._state: Preflight | None = None
        self._reads = Schedule()

    @property
    def is_due(self) -> bool:
        """Whether `update` should be given a new state."""
        is_needed = bool(self.speed.tip_ppm or self.speed.lost_gas_usd)
        return is_needed and (self._state is None or self._reads.is_due(SIGNING_STATE_S))

    def update(self, state: Preflight | None) -> None:
        """Take the sending account's nonce, fees and balance."""
        self._state = state
        self._reads.finish()

    @property
    def lost_uusd(self) -> int:
        """The gas that acts with a reservation lost in the last 24 hours, or may still lose."""
        return self._lost_by_others(b"")

    def _lost_by_others(self, task: bytes) -> int:
        query = "SELECT total(uusd) FROM venue_lost_gas WHERE venue = ? AND at > ? AND task != ?"
        return int(self._store.read(query, (self._venue, CLOCK.unix_s() - _DAY_S, task))[0][0])

    def _reserve(self, task: bytes, uusd: int) -> None:
        with self._store.cached() as rows:
            rows.execute("DELETE FROM venue_lost_gas WHERE at <= ?", (CLOCK.unix_s() - _DAY_S,))
            rows.execute(
                "INSERT OR REPLACE INTO venue_lost_gas VALUES (?, ?, ?, ?)",
                (task, self._venue, CLOCK.unix_s(), uusd),
            )

    def tip(self, profit: int, gas_units: int, native_price: int, *, live: bool) -> Haste:
        """Return the haste of an act that is simulated first; `profit` is in µUSD."""
        share = max(0, profit) * self.speed.tip_ppm // PPM
        wei = share * WEI_PRICE_PER_MICRO_USD // native_price if native_price > 0 else 0
        if live:
            wei = min(wei, ((self._state and self._state.balance) or 0) // TIP_BALANCE_DIVISOR)
        return Haste(wei, max(1, gas_units))

    def prepared(
        self, task: bytes, haste: Haste, head: Header, native_price: int, fee_cap: int
    ) -> Haste:
        """Return a haste with the nonce, fees and gas that are ready, if they fit a cap in wei.

        It needs no simulation if the daily limit allows that, and its fee is then reserved.
        """
        state, now = self._state, trio.current_time()
        if state is None or self._reads.idle_s > 2 * SIGNING_STATE_S:
            return haste
        fees = replace(state.fees, base=head.base_fee)
        gas, wei = haste.assumed_gas, haste.highest_fee(fees)
        if wei > fee_cap or (state.balance is not None and wei > state.balance):
            return haste  # an estimate gives a lower gas limit
        at_most = wei * native_price // WEI_PRICE_PER_MICRO_USD + 1
        needs_call = self._lost_by_others(task) + at_most > self.speed.lost_gas_usd * 10**6
        if not needs_call:
            self._reserve(task, at_most)
        state = replace(state, head=head, fees=fees)
        assumed = PreparedTransaction(state, Simulation(True, b"", gas), False, now)
        return replace(haste, assumed=assumed, needs_call=needs_call)

    def settle(self, task: bytes, lost_uusd: int, *, was_sent: bool = True) -> None:
        """Replace an act's reservation, if it has one, with its loss."""
        if self.speed.lost_gas_usd:
            with self._store.cached() as rows:
                rows.execute("UPDATE venue_lost_gas SET uusd = ? WHERE task = ?", (lost_uusd, task))
        if was_sent:  # the nonce and the balance have changed
            self._reads.start(max(self._reads.idle_s, SIGNING_STATE_S))
