"""`keeper doctor`: check the gas balance and pending transactions of each sending account."""

from collections.abc import Sequence

from eth_utils.address import to_checksum_address

from keeper.bridges.known import chain_name
from keeper.common.chains.facts import crash_fee
from keeper.common.units import ChainId
from keeper.node.doctor.finding import EndpointCall, Finding, failure, ok, warning
from keeper.node.monitoring.gas_balance import minimum_balance
from keeper.settings.keys import Keys
from keeper.settings.network import ChainSpec
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.accounts import ACCOUNT_NAMES, account_of


async def check_accounts(
    chain: ChainSpec,
    keys: Keys,
    roles: Sequence[SenderRole],
    call: EndpointCall,
    *,
    gas_units: int,
    live: bool,
    running: bool,
) -> list[Finding]:
    """Check the account of each role on one chain.

    Args:
        chain: the chain to check.
        keys: the keys from which the accounts are derived.
        roles: the purposes for which the keeper sends here; each has its own account.
        call: calls an endpoint of the chain.
        gas_units: the gas of the keeper's most expensive transaction.
        live: whether the keeper is in live mode, in which it sends transactions.
        running: whether the keeper is running now.
    """
    findings = []
    price = int(await call("eth_gasPrice"), 16)
    for role in roles:
        address, name = account_of(keys, role), ACCOUNT_NAMES[role]
        if role is SenderRole.SETTLEMENT and chain.contracts:
            # Only a standalone keeper calls it the guard account, in `init` and `status` too.
            name = role.value
        checksummed = to_checksum_address(address)
        balance = int(await call("eth_getBalance", checksummed, "latest"), 16)
        sends = live and role is not SenderRole.HOUSEKEEPING
        findings.append(grade_gas(chain.id, name, address, balance, price, sends, gas_units))
        mined, pending = [
            int(await call("eth_getTransactionCount", checksummed, tag), 16)
            for tag in ("latest", "pending")
        ]
        waiting = grade_nonces(chain.id, name, mined, pending, running)
        findings += [waiting] if waiting is not None else []
    return findings


def grade_gas(
    chain: ChainId,
    role: str,
    address: bytes,
    balance: int,
    price: int,
    live: bool,
    units: int,
) -> Finding:
    """Check that an account can pay for its transactions of `units` gas each."""
    check, cost = f"chain_{chain}_gas", max(1, price * units)
    in_crash = balance // max(1, crash_fee(chain, price) * units)
    text = (
        f"{role} 0x{address.hex()} can pay for {balance // cost} transactions,"
        f" and for {in_crash} at a crash's fee"
    )
    remedy = f"send the native token on {chain_name(chain)} to {to_checksum_address(address)}"
    if balance < cost:
        return (failure if live else warning)(check, text, remedy)
    is_low = balance < minimum_balance(chain, price, units)
    return warning(check, text, remedy) if is_low else ok(check, text)


def grade_nonces(
    chain: ChainId, role: str, mined: int, pending: int, running: bool
) -> Finding | None:
    """Report transactions of an earlier run that are still pending; None if there are none."""
    if pending <= mined or running:
        return None
    return warning(
        f"chain_{chain}_nonces",
        f"{pending - mined} transactions of {role} wait to be mined",
        "start the node, which resumes them; keeper tx list shows them",
    )
