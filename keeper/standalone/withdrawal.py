"""Build the transaction that withdraws one balance of a keeper's account, after its fee."""

from dataclasses import dataclass

from eth_utils.address import to_checksum_address

from keeper.bridges import known
from keeper.bridges.quotes import amount_text
from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Call
from keeper.common.abi import calldata
from keeper.common.errors import LocalError
from keeper.common.units import ppm_ceil
from keeper.node.wallet_token import NATIVE, WalletToken
from keeper.standalone.holdings import AccountBalances
from keeper.transactions import fees
from keeper.transactions.calls import BatchCall

_FEE_MARGIN_PPM = 1_250_000
"""The gas price may rise between computing the remainder and signing the transaction."""


@dataclass(frozen=True, slots=True)
class WalletTransfer:
    """One transfer. `everything` makes a native transfer leave only its fee and `kept_wei`."""

    holding: AccountBalances
    token: WalletToken
    units: int
    everything: bool
    kept_wei: int = 0


async def withdrawal_call(
    client: EvmChain, transfer: WalletTransfer, recipient: bytes
) -> tuple[BatchCall, int]:
    """Return the transaction and the amount that it moves; 0 if its fee would use up the balance.

    Raises:
        LocalError: the transfer would fail, or its gas cannot be paid.
    """
    sender, head = transfer.holding.address, await client.head()
    if transfer.token is NATIVE:
        trial = Call(recipient, b"", sender, 1)
    else:
        data = calldata("transfer(address,uint256)", recipient, transfer.units)
        trial = Call(transfer.token.address, data, sender)
    result = await client.simulate(trial, head.ref)
    if not result.ok or (result.output and not any(result.output) and transfer.token is not NATIVE):
        raise LocalError(f"the transfer would fail: {result.reason or 'the token returned false'}")
    # The most that the sender could pay: the gas estimate scaled by `gas_ppm`, at the fee cap.
    schedule, market = fees.FeeSchedule(), fees.cautious_fees(await client.fees(), head.base_fee)
    gas = ppm_ceil(result.gas, schedule.gas_ppm)
    fee = fees.cost(fees.first_offer(schedule, market), gas, market)
    (balance,) = await client.balances([sender])
    if transfer.token is NATIVE and transfer.everything:
        units = max(balance - transfer.kept_wei - ppm_ceil(fee, _FEE_MARGIN_PPM), 0)
        return BatchCall(recipient, value=units), units
    value = transfer.units if transfer.token is NATIVE else 0
    if balance < fee + value:
        raise LocalError(
            f"{to_checksum_address(sender)} lacks {amount_text(fee + value - balance, 18)} of the"
            f" native token for gas on {known.chain_name(client.id)}"
        )
    return BatchCall(trial.to, trial.data, value), transfer.units
