"""Split the auction prices that a venue has collected, once the pot is worth the gas.

    pot at a final block ─▶ at least 20 times the gas? ─▶ this member's turn? ─▶ Perps.distribute

The call is permissionless and members take turns. The pot is read from the local event index, so an
idle member makes no RPC call for this duty.

The pot holds the prices that auction winners paid to liquidate. It is split among four pools: the
insurance fund, the committee, the rewards for executed awards, and the protocol. `Perps` is the
venue's perpetual futures contract.
"""

from collections.abc import Callable, Mapping

import structlog

from keeper.chain.index.watcher import Watcher
from keeper.common.aligned_sleep import aligned_sleep
from keeper.common.clock import CLOCK
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.round_robin import TURN_S, RoundRobin, turn_of
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.port import Call
from keeper.contracts.records.perps import realised_of
from keeper.contracts.records.positions import pot_account
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.derive import EpochSetting, Snapshot
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import VAULT_UPKEEP_PROFILE

log = structlog.get_logger(__name__)

POLL_S = 2.0
TRANSACTIONS_PER_SPLIT = 5
"""A split costs its own call, and then one vault transfer for each of the four pools."""
MAX_BACKOFF_DOUBLINGS = 6


def min_pot(parameters: Parameters) -> int:
    """Return the smallest pot that is split, µUSD.

    A chain's transfer minimum, the smallest amount that the network pays out there, is about 20
    times the gas of a transfer. The transfers that follow a split may be on any chain, so the
    highest minimum counts.
    """
    minimums = (chain.transfer_minimum for chain in parameters.margin.chains)
    return TRANSACTIONS_PER_SPLIT * max(parameters.clearing.transfer_minimum, *minimums)


class FeeDistributor:
    """Calls `distribute` at every venue, as the member with index `me`."""

    def __init__(
        self,
        setting: EpochSetting,
        watchers: Mapping[ChainId, Watcher],
        executor: Executor,
        me: int,
        clock: Callable[[], float] = CLOCK.now,
    ) -> None:
        self._setting, self._watchers, self._executor = setting, watchers, executor
        self._network: NetworkSpec = setting.network
        self._me, self._size, self._clock = me, len(setting.members), clock
        self._parameters = setting.parameters
        # the pot looks full until the split is final, so a turn lasts that long
        slowest_finality_s = max(chain.finality_s for chain in self._parameters.margin.chains)
        self._turns = RoundRobin[ChainId](
            self._size, 2 * TURN_S + slowest_finality_s, MAX_BACKOFF_DOUBLINGS
        )

    def on_final(self, snapshot: Snapshot) -> None:
        """Store the parameters that are in force."""
        self._parameters = snapshot.parameters(self._setting)

    async def run(self) -> None:
        """Split full pots until cancelled."""
        while True:
            await self.poll()
            await aligned_sleep(POLL_S)

    async def poll(self) -> None:
        """Split every full pot for which it is this member's turn."""
        full = {}
        for spec in self._network.chains:
            venue, newest = spec.contract("Perps"), self._watchers[spec.id].index.newest
            if venue is not None and newest is not None:
                # The pot is the realised profit, in µUSD, of a dedicated account at the venue.
                pot = realised_of(spec, newest.table, pot_account(self._network, venue))
                if pot >= min_pot(self._parameters):
                    full[spec.id] = venue, pot
        now = self._clock()
        self._turns.set_ready(full, now)
        for chain, (venue, pot) in full.items():
            if now >= self._turns.due_at(chain, turn_of(self._me, self._size, pot)):
                self._turns.record_attempt(chain, now)
                await self._distribute(chain, venue, pot)

    async def _distribute(self, chain: ChainId, venue: bytes, pot: int) -> None:
        deadline = self._watchers[chain].time + VAULT_UPKEEP_PROFILE.lifetime_s
        key = keccak(b"distribute" + chain.to_bytes(8, "big") + deadline.to_bytes(8, "big"))
        call = Call(chain, venue, encode_call("Perps", "distribute"))
        try:
            request = VAULT_UPKEEP_PROFILE.request(
                key, call, deadline, "split the collected auction prices"
            )
            outcome = await self._executor.submit(request, wait_for_finality=False)
        except RemoteFault as fault:
            log.warning("fees_not_distributed", chain=chain, error=str(fault))
            return
        log.info("fees_distributed", chain=chain, pot_uusd=pot, status=outcome.status.value)
