"""Coins for gas: what every account that sends holds, and how many transactions that pays."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

import trio

from keeper.chain.port import Chain
from keeper.common.aligned_sleep import rest
from keeper.common.errors import RemoteFault
from keeper.common.units import ChainId
from keeper.node.dashboard.formatting import chain_name, count, gas, short
from keeper.node.monitoring.alerts import Alert, Remedy

EVERY_S = 12.0
"""Between two looks: a warning within half a minute costs a handful of reads a minute."""
AGAIN_S = 5.0
"""Where something is wrong, so that its end is heard of as soon."""
ASK_S = 10.0
GAS = 500_000
"""More than any transaction a keeper sends needs."""
FEW = 20
"""Transactions whose gas an account should hold."""
GWEI = 10**9
AHEAD_S = 5
"""A block this far in the future means that the clock here is behind."""


@dataclass(frozen=True, slots=True)
class GasBalance:
    """One account on one chain.

    Args:
        address: 20 bytes.
        wei: what it holds.
        pays: transactions of `GAS` gas that this is enough for.
    """

    address: bytes
    wei: int
    pays: int


class GasBalanceMonitor:
    """Looks at the accounts that a keeper sends from, and at the clock.

    Args:
        chains: where.
        senders: the addresses that it sends from, by what they are for; none where it
            sends nothing.
        clock: unix seconds.
        unsigned: accounts whose keys cannot be had now, and why.
    """

    def __init__(
        self,
        chains: Mapping[ChainId, Chain],
        senders: Mapping[str, bytes],
        clock: Callable[[], float],
        unsigned: Callable[[], Mapping[bytes, str]] = dict,
    ) -> None:
        self._chains, self._senders, self._clock = chains, senders, clock
        self._unsigned = unsigned
        self.held: dict[ChainId, dict[str, GasBalance]] = {}
        self._ahead: dict[ChainId, int] = {}

    async def run(self) -> None:
        """Look until cancelled."""
        while True:
            async with trio.open_nursery() as nursery:
                for chain in self._chains.values():
                    nursery.start_soon(self._look, chain)
            await rest(AGAIN_S if self.troubles() else EVERY_S)

    async def _look(self, chain: Chain) -> None:
        """Look at one chain; what cannot be read stays as it was: its silence is told elsewhere."""
        with trio.move_on_after(ASK_S):
            try:
                head = await chain.head()
                if self._senders:
                    self.held[chain.id] = await self._holds(chain)
            except RemoteFault:
                return
            self._ahead[chain.id] = int(head.timestamp - self._clock())

    async def _holds(self, chain: Chain) -> dict[str, GasBalance]:
        fees, found = await chain.fees(), await chain.balances(tuple(self._senders.values()))
        one = max(1, (2 * fees.base + fees.tip) * GAS)
        return {
            name: GasBalance(address, wei, wei // one)
            for (name, address), wei in zip(self._senders.items(), found, strict=True)
        }

    def troubles(self) -> list[Alert]:
        """Return accounts that cannot sign, or pay, or not for long, and a clock that is behind."""
        step = Remedy("See what its signer answers:", "keeper doctor")
        found = [
            Alert("signer", short(who), f"{short(who)} cannot send; {why}"[:300], (step,))
            for who, why in self._unsigned().items()
        ]
        for chain, accounts in self.held.items():
            name, least = min(accounts.items(), key=lambda item: item[1].wei)
            if least.pays >= FEW:
                continue
            where = chain_name(chain)
            enough = count(least.pays, "transaction") if least.pays else "no transaction"
            why = f"the {name} account has {gas(least.wei, chain)} on {where}, enough for {enough}"
            step = Remedy(f"Send coins on {where} to", "0x" + least.address.hex())
            found.append(Alert("little_gas" if least.pays else "gas", str(chain), why, (step,)))
        ahead = max(self._ahead.values(), default=0)
        if ahead > AHEAD_S:
            step = Remedy("Let it be kept right:", "timedatectl set-ntp true")
            found.append(Alert("clock", "", f"a new block is {ahead} s in its future", (step,)))
        return found
