"""Estimate what the rest of a deployment costs on each chain, before any of it is sent.

An endpoint cannot estimate a creation whose factory does not exist yet. Nearly all of its gas pays
for the stored code, so the estimate follows from the size of the call data.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from keeper.bridges.known import native_symbol
from keeper.chain.evm.codec import to_hex
from keeper.chain.rpc import Rpc
from keeper.common.abi import calldata
from keeper.common.chains.facts import ENDPOINT_FEE_CAP, GWEI, MAIN_NETWORK_OF
from keeper.common.errors import LocalError
from keeper.common.units import ChainId, ppm_ceil
from keeper.network.deploy.contracts import Deployer
from keeper.transactions.calls import BatchCall, MinedCall
from keeper.transactions.sessions.noted_task import SCHEDULE
from keeper.transactions.sessions.session import Session

_CALL_GAS, _BYTE_GAS = (50_000, 100_000), (212, 1_480)
"""The gas of a call and of each byte of its data, under Osaka and under Amsterdam. They follow
from the table in docs/reference/gas.md, and a long test on geth checks the result."""
_ARBITRUM, _NODE_INTERFACE = 42_161, "0x" + "c8".zfill(40)
_ADVISED_PPM = 1_250_000
"""The advised balance as a share of the needed one, because fees move during a deployment."""


@dataclass(slots=True)
class DryRun:
    """A `Deployer` that collects the calls which another one would send."""

    wallet: Deployer
    calls: list[BatchCall] = field(default_factory=list)

    @property
    def chain(self) -> ChainId:
        """The chain's id."""
        return self.wallet.chain

    @property
    def address(self) -> bytes:
        """The key's account."""
        return self.wallet.address

    @property
    def rpc(self) -> Rpc:
        """The chain's endpoints."""
        return self.wallet.rpc

    async def nonce(self) -> int:
        """Return the next nonce."""
        return await self.wallet.nonce()

    async def send(self, *calls: BatchCall) -> list[MinedCall]:
        """Collect the calls, and send none."""
        self.calls += calls
        return []


@dataclass(frozen=True, slots=True)
class ChainCost:
    """The cost of one chain's missing calls. Amounts are in wei.

    Args:
        chain: its id.
        gas: the gas of all calls.
        largest_gas: the gas of the largest one.
        price: the base fee plus the tip.
        rollup_fee: what all calls pay in addition to gas.
        balance: what the deployer has.
    """

    chain: ChainId
    gas: int
    largest_gas: int
    price: int
    rollup_fee: int
    balance: int

    @property
    def total(self) -> int:
        """What the calls cost at the current fees."""
        return self.gas * self.price + self.rollup_fee

    @property
    def needed(self) -> int:
        """The least balance. A node wants a whole gas limit covered, although less is charged."""
        return self.total + (self._largest_limit - self.largest_gas) * self.price

    @property
    def _largest_limit(self) -> int:
        return ppm_ceil(self.largest_gas, SCHEDULE.gas_ppm)

    def describe(self) -> str:
        """Return the line that `deploy` prints, with a warning if the usual cap is too low."""
        text = (
            f"chain {self.chain}: costs about {_native(self.total, self.chain)}"
            f" ({self.gas / 10**6:.1f} million gas at {self.price / GWEI:.3g} gwei);"
            f" the deployer has {_native(self.balance, self.chain)}"
        )
        if self._largest_limit * self.price > ENDPOINT_FEE_CAP:
            text += (
                f"\nWARNING: above {ENDPOINT_FEE_CAP // self._largest_limit / GWEI:.3g} gwei, an"
                " endpoint with the default rpc.txfeecap refuses this chain's largest contract"
            )
        return text


async def estimate(session: Session, run: DryRun) -> ChainCost:
    """Return the cost of a dry run's calls, of which there must be one."""
    market = await session.read(run.chain, lambda on: on.fees())
    (balance,) = await session.read(run.chain, lambda on: on.balances([run.address]))
    largest = max((call.data for call in run.calls), key=len)
    byte_gas = _BYTE_GAS[market.amsterdam] + await _data_gas(run, largest) // len(largest)

    def gas(data: bytes) -> int:
        return _CALL_GAS[market.amsterdam] + byte_gas * len(data)

    total = sum(gas(call.data) for call in run.calls)
    extra = sum(market.for_call(call.data).rollup_fee(gas(call.data)) for call in run.calls)
    return ChainCost(run.chain, total, gas(largest), market.base + market.tip, extra, balance)


async def _data_gas(run: DryRun, data: bytes) -> int:
    """Return the gas with which Arbitrum charges for some call data, or 0 on another chain."""
    if MAIN_NETWORK_OF.get(run.chain, run.chain) != _ARBITRUM:
        return 0
    query = calldata("gasEstimateL1Component(address,bool,bytes)", run.address, False, data)
    answer = await run.rpc.call(
        "eth_call", [{"to": _NODE_INTERFACE, "data": to_hex(query)}, "latest"]
    )
    return int(answer[2:66] or "0", 16)


def check_funds(costs: Sequence[ChainCost], deployer: bytes) -> None:
    """Refuse a deployment that would run out of funds on some chain.

    Raises:
        LocalError: a balance is too low at the current fees.
    """
    missing = [
        f"{_native(ppm_ceil(cost.needed, _ADVISED_PPM) - cost.balance, cost.chain)}"
        f" on chain {cost.chain}"
        for cost in costs
        if cost.balance < cost.needed
    ]
    if missing:
        raise LocalError(
            "the deployer cannot pay for every chain at the current fees, so nothing was sent",
            where=to_hex(deployer),
            remedy=f"send it {' and '.join(missing)}, or wait for lower fees; then repeat",
        )


def _native(wei: int, chain: ChainId) -> str:
    """Format an amount with six decimals, because a rollup's cost can be below the usual four."""
    return f"{wei / 10**18:,.6f} {native_symbol(chain) or 'native tokens'}"
