"""A devnet's deployed lending pool, and the loans in it."""

import secrets
from dataclasses import dataclass, field
from pathlib import Path

import trio
from eth_utils.address import to_checksum_address

from keeper.common.units import PPM
from keeper.devnet.contract_harness import Contract
from keeper.devnet.faucet_amounts import FAUCET_TOKENS, FAUCET_WEI
from keeper.devnet.protocols.aave import Aave
from keeper.settings.keys import address_of

ADDRESSES = {"pool": "0x" + "1" * 40, "data": "0x" + "2" * 40, "oracle": "0x" + "3" * 40}
"""Fixed, so that a tutorial can name the pool."""
COLLATERAL_ETH, THRESHOLD_BPS = 10, 8_300


@dataclass(frozen=True, slots=True)
class Lending:
    """The pool, its two reserves, and the test USDC of the first chain."""

    aave: Aave
    weth: Contract
    usdc: Contract
    hub_usdc: Contract
    owners: dict[str, str] = field(default_factory=dict)
    """The borrowers by the name of their key file."""

    @property
    def venue(self) -> str:
        """The value of `--venue` for a standby order."""
        return f"{self.aave.harness.anvil.chain}:{self.aave.pool.address}"

    @property
    def sections(self) -> str:
        """The venue's section of `keeper.toml`."""
        keys = "".join(f'{key} = "{address}"\n' for key, address in ADDRESSES.items())
        return (
            f'\n[venues.aave]\nkind = "aave_v3"\nchain = {self.aave.harness.anvil.chain}\n{keys}'
            'coin = "WETH"\nliquidate = false\n'
        )

    async def open_loan(self, key_file: Path, health_ppm: int) -> None:
        """Write a new key, whose address owes USDC with this health factor.

        The address gets gas on both chains, and USDC on the first.
        """
        key = secrets.token_bytes(32)
        await trio.Path(key_file).touch(0o600)
        await trio.Path(key_file).write_text(key.hex() + "\n")
        owner = to_checksum_address(address_of(key))
        for token in (self.usdc, self.hub_usdc):
            await token.chain.anvil.rpc.call("anvil_setBalance", [owner, hex(FAUCET_WEI)])
        await self.aave.harness.anvil.rpc.call("anvil_impersonateAccount", [owner])
        price_e8 = await self.aave.oracle.call("getAssetPrice", self.weth.address)
        weighted_uusd = COLLATERAL_ETH * price_e8 // 100 * THRESHOLD_BPS // 10_000
        debt = weighted_uusd * PPM // health_ppm
        await self.aave.borrow(owner, self.weth, COLLATERAL_ETH * 10**18, self.usdc, debt)
        await self.hub_usdc.tx("mint", owner, FAUCET_TOKENS * 10**6)
        self.owners[key_file.name] = owner
