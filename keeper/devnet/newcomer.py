"""Fund a keeper that joins a running devnet."""

from contextlib import aclosing

from keeper.chain.http import HttpRpc
from keeper.devnet import control, playground
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import mnemonic_key
from keeper.devnet.gas_faucet import give_gas
from keeper.devnet.launch import (
    BOND_FILE,
    BOND_WEI,
    SENDER_FUNDS_WEI,
    gas_transfers,
)
from keeper.settings import network
from keeper.transactions.calls import BatchCall
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address

FUNDER = 1
"""Index of the devnet account that funds joining keepers. Account 0 is busy publishing prices."""


def usual_bond_wei(running: control.Control) -> int:
    """Return the bond that the devnet was started with, or the default."""
    path = running.folder / BOND_FILE
    return int(path.read_text()) if path.exists() else BOND_WEI


async def fund_newcomer(
    running: control.Control, operator: bytes, admin: bytes, bond_wei: int = BOND_WEI
) -> None:
    """Fund the accounts of an operator's key, of which URGENT posts the bond, and its admin."""
    spec = network.load(running.folder / "network.json")
    for chain in [chain for chain in spec.chains if not chain.ledger]:
        rpc = HttpRpc(running.chains[str(chain.id)])
        sends = gas_transfers(operator)
        if chain.id == spec.hub:
            sends.append(BatchCall(admin, value=SENDER_FUNDS_WEI))
        funder = BatchSender(rpc, chain.id, mnemonic_key(FUNDER))
        # These calls mint the test tokens with which the keeper fills orders and pays rebates.
        sends += playground.keeper_calls(spec, chain, funder.address, operator)
        async with aclosing(rpc):
            if chain.id == spec.hub and bond_wei > BOND_WEI:  # the funder's ether would not last
                await give_gas(rpc, chain.id, role_address(operator, SenderRole.URGENT), bond_wei)
            await funder.send(*sends)
