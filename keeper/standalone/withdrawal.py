"""Select the balances that leave a keeper's accounts, and build each transaction after its fee."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from eth_utils.address import to_checksum_address

from keeper.bridges import known
from keeper.bridges.quotes import amount_text
from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Call
from keeper.common.abi import calldata
from keeper.common.amounts import parse_units
from keeper.common.errors import ConfigError, LocalError
from keeper.common.units import ChainId, ppm_ceil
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


def select_transfers(
    holdings: Sequence[AccountBalances],
    token: str,
    amount: str,
    own_account: str = "",
    *,
    has_claims: bool = False,
) -> list[WalletTransfer]:
    """Return the selected transfers; an account's native token comes last, because it pays the gas.

    The gas that must still deliver a bridge transfer stays, unless `token` selects it. So does the
    recommended gas of the sending accounts while the keeper `has_claims` outside its wallets.
    `own_account` names the keeper's account that is the recipient, if it is one.

    Raises:
        ConfigError: nothing matches, or an amount does not fit exactly one balance.
    """
    selector = token.strip().lower()
    transfers = [
        WalletTransfer(holding, wallet_token, units, everything=True)
        for holding in holdings
        for wallet_token, units in (*holding.tokens, (NATIVE, holding.native))
        if units and (not selector or selector in _names(wallet_token, holding.chain))
        if selector or wallet_token is not NATIVE or not holding.incoming
    ]
    if has_claims and not selector and amount.strip().lower() == "all":
        return [transfer for transfer in map(_keeping_gas, transfers) if transfer.units > 0]
    if not transfers and own_account:
        raise own_address_error(own_account)
    if not transfers:
        raise ConfigError(
            f"the selected accounts hold no {token or 'funds'}",
            where="keeper wallet withdraw",
            remedy="see `keeper wallet balances`; give an unlisted token by address, and the gas"
            " token as `native`",
        )
    if amount.strip().lower() == "all":
        return transfers
    if len(transfers) > 1 or not selector:
        raise ConfigError(
            "an amount needs exactly one balance of a named token",
            where="--amount",
            remedy="select it with --token, --chain and --account",
        )
    (transfer,) = transfers
    units = parse_units(amount, transfer.token.decimals, "--amount")
    if units > transfer.units:
        raise ConfigError(
            f"the balance is only {amount_text(transfer.units, transfer.token.decimals)}"
            f" {transfer.token.symbol}",
            where="--amount",
            remedy="leave the option out to withdraw all of it",
        )
    return [WalletTransfer(transfer.holding, transfer.token, units, everything=False)]


def _keeping_gas(transfer: WalletTransfer) -> WalletTransfer:
    if transfer.token is not NATIVE or transfer.holding.name == "housekeeping":
        return transfer
    kept = transfer.holding.recommended
    return replace(transfer, units=transfer.units - kept, kept_wei=kept)


def _names(token: WalletToken, chain: ChainId) -> tuple[str, str]:
    """Return the values of `--token` that select a token, in lower case."""
    other = known.native_symbol(chain) if token is NATIVE else "0x" + token.address.hex()
    return token.symbol.lower(), other.lower()


def own_address_error(name: str) -> ConfigError:
    """Return the error for a recipient that is the only selected account with funds."""
    return ConfigError(
        f"the recipient is this keeper's own {name} account,"
        " and no other selected account has funds to send to it",
        where="TO",
        remedy="give the address of your own wallet",
    )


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
