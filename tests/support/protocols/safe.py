"""An unmodified Safe 1.4.1 on a local chain. Its contracts are fetched for tests only."""

import json
from collections.abc import Mapping, Sequence
from typing import Any

from eth_account import Account
from eth_account.messages import encode_typed_data

from keeper.common.hashing import keccak
from keeper.devnet.contract_harness import ZERO_ADDRESS, Contract, ContractHarness
from keeper.devnet.protocols.packages import package
from tests.support.protocols.lending import CACHE

PACKAGE = "@safe-global/safe-contracts@1.4.1"
PINNED = {PACKAGE: "8803f7cf26e2c58300b8136342faa7b8bce59436e300f52115fa25b095e0bf79"}


async def deploy_safe(harness: ContractHarness, owners: Sequence[int]) -> Contract:
    """Deploy a Safe that needs all of these accounts' signatures. Tests may send as the Safe."""
    folder = package(PACKAGE, CACHE, PINNED) / "build/artifacts/contracts"

    async def make(path: str, *args: Any) -> Contract:
        artifact = json.loads((folder / f"{path}.sol/{path.rpartition('/')[2]}.json").read_text())
        return await harness.deploy(artifact["abi"], artifact["bytecode"], *args)

    singleton, handler = await make("Safe"), await make("handler/CompatibilityFallbackHandler")
    proxy = await make("proxies/SafeProxy", singleton.address)
    safe = Contract(harness, proxy.address, singleton.abi)
    addresses = [harness.accounts[owner] for owner in owners]
    await safe.tx(
        "setup",
        addresses,
        len(addresses),
        ZERO_ADDRESS,
        b"",
        handler.address,
        ZERO_ADDRESS,
        0,
        ZERO_ADDRESS,
    )
    await harness.anvil.rpc.call("anvil_impersonateAccount", [safe.address])
    await harness.anvil.rpc.call("anvil_setBalance", [safe.address, hex(10**20)])
    return safe


def safe_signature(safe: Contract, owners: Sequence[int], typed: Mapping[str, Any]) -> bytes:
    """Return the owners' signatures of EIP-712 data as a Safe message, by ascending address."""
    harness, inner = safe.chain, encode_typed_data(full_message=dict(typed))
    message = encode_typed_data(
        {"chainId": harness.anvil.chain, "verifyingContract": safe.address},
        {"SafeMessage": [{"name": "message", "type": "bytes"}]},
        {"message": keccak(b"\x19\x01" + inner.header + inner.body)},
    )
    ordered = sorted(owners, key=lambda owner: harness.accounts[owner].lower())
    return b"".join(
        Account.sign_message(message, harness.anvil.key(signer)).signature for signer in ordered
    )
