"""Give an account of a local chain its gas, on anvil or on geth."""

import secrets

from keeper.chain.evm.codec import to_hex
from keeper.chain.rpc import Rpc
from keeper.common.errors import LocalError
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.devnet.batch_sender import BatchSender
from keeper.transactions.calls import BatchCall

FAUCET_KEYS = tuple(keccak(b"flowkeeper devnet faucet %d" % index) for index in range(64))
"""The accounts that geth's genesis funds for this. Separate commands rarely choose the same one."""
ATTEMPTS = 4


async def is_anvil(rpc: Rpc) -> bool:
    """Return whether a local chain has anvil's methods."""
    return str(await rpc.call("web3_clientVersion")).startswith("anvil")


async def give_gas(rpc: Rpc, chain: ChainId, address: bytes, wei: int) -> None:
    """Let an account hold at least some wei from the next block on.

    Raises:
        LocalError: the transfer fails.
    """
    if await is_anvil(rpc):
        await rpc.call("anvil_setBalance", [to_hex(address), hex(wei)])
        return
    for left in reversed(range(ATTEMPTS)):
        faucet = BatchSender(rpc, chain, secrets.choice(FAUCET_KEYS))
        try:
            await faucet.send(BatchCall(address, value=wei, gas=21_000))
        except LocalError:  # another command may have used the nonce
            if not left:
                raise
        else:
            return
