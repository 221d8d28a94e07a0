"""Deploy Aave's unmodified ERC-4626 vault, StataTokenV2, over a reserve of a local Aave pool."""

from pathlib import Path

from eth_utils.address import to_checksum_address

from keeper.common.hashing import keccak
from keeper.devnet.contract_harness import MAX_UINT, Contract
from keeper.devnet.protocols.aave import Aave, artefacts

ROOT = "src/contracts/extensions/stata-token/StataTokenV2.sol"
NO_REWARDS = "0x60205f5260405ff3"
"""Code that answers every call with an empty list. It replaces Aave's rewards controller."""


async def deploy_stata(aave: Aave, token: Contract, cache: Path) -> Contract:
    """Deploy the vault of a listed token. It earns the reserve's interest.

    Raises:
        UnreachableError: its sources cannot be fetched or compiled.
    """
    harness, compiled = aave.harness, artefacts(cache, [ROOT])["StataTokenV2"]
    rewards = to_checksum_address(keccak(b"no rewards")[12:])
    await harness.anvil.rpc.call("anvil_setCode", [rewards, NO_REWARDS])
    logic = await harness.deploy(compiled["abi"], compiled["bytecode"], aave.pool.address, rewards)
    # The constructor disables `initialize`. A copy without its storage takes the place of a proxy.
    vault = await harness.copy_to(logic, "0x" + keccak(logic.raw)[12:].hex(), slots=0)
    await vault.tx("initialize", (await aave.a_token(token)).address, "vault", "vault")
    return vault


async def save(vault: Contract, token: Contract, amount: int, owner: str) -> None:
    """Mint an amount of the token, and deposit it in the vault for an account."""
    await token.tx("mint", vault.chain.deployer, amount)
    await token.tx("approve", vault.address, MAX_UINT)
    await vault.tx("deposit", amount, owner)
