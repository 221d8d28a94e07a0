"""Deploy a pool's `UnwindV2`, without which an unwind order cannot be simulated or executed."""

from eth_utils.address import to_checksum_address

from keeper.cli.common.onchain import print_progress, send
from keeper.common.units import ChainId
from keeper.guard.setup.context import GuardContext
from keeper.guard.unwind.order import helper_data, helper_of
from keeper.settings import keys
from keeper.transactions.calls import BatchCall
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.accounts import account_of, sender_for
from keeper.venues.close_contract import CREATE2_DEPLOYER

_ROLES = SenderRole.URGENT, SenderRole.SETTLEMENT
"""The operator account and the guard account."""


async def deploy_unwind_helper(guard: GuardContext, chain: ChainId, pool: bytes) -> None:
    """Deploy the contract from the account that holds more gas."""
    own_keys = keys.load_from_config(guard.settings)
    accounts = [account_of(own_keys, role) for role in _ROLES]
    operator, guards = await guard.session.read(chain, lambda client: client.balances(accounts))
    payer = sender_for(own_keys, _ROLES[guards > operator])
    address = to_checksum_address(helper_of(pool))
    print_progress(f"deploying the contract UnwindV2 at {address}; all keepers share it")
    guard.session.sender(chain, payer).waits_for_fees = False  # a crash needs the order most
    await send(guard.settings, chain, payer, [BatchCall(CREATE2_DEPLOYER, helper_data(pool))])
