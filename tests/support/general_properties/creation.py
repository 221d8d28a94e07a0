"""Property: a change to any constructor argument or creation code makes `network verify` fail.

The founder deploys with a modified copy of this release, in which one bit of one contract's
creation data differs. The changes are generated from what an honest deployment creates: the lowest
bit of each word of the arguments, and bits of the creation code, the last of which leave the
runtime code as it is. Every contract is really deployed, on anvil.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from unittest.mock import patch

from keeper.common.errors import LocalError
from keeper.common.hashing import keccak
from keeper.common.units import symbol
from keeper.contracts import artifact, deploy_data
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import Anvil
from keeper.network.deploy import creation
from keeper.network.deploy.contracts import NewMarket, deploy_chain
from keeper.network.verify.contracts import prove_contracts
from keeper.settings.network import NetworkSpec, account_id
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET

NETWORK = keccak(b"creation")
_IN_SOURCE_HASH = 30
"""Bytes before the end of the creation code: within the compiler's hash of the sources."""


@dataclass(frozen=True)
class Change:
    """One bit of a contract's creation data."""

    contract: str
    offset: int


@contextmanager
def _founders_copy(change: Change | None, lengths: dict[str, int]) -> Iterator[None]:
    def changed(name: str, *args: object) -> bytes:
        data = bytearray(deploy_data(name, *args))
        lengths[name] = len(data)
        if change is not None and name == change.contract:
            data[change.offset] ^= 1
        return bytes(data)

    with patch.object(creation, "deploy_data", changed):
        yield


async def outcome(anvil: Anvil, change: Change | None, lengths: dict[str, int]) -> str:
    """Return "accepted", "refused" or "not deployable", and record each creation's length."""
    before, parameters = await anvil.rpc.call("evm_snapshot"), Parameters.devnet([anvil.chain])
    result = "not deployable"
    try:
        with _founders_copy(change, lengths):
            chain = await deploy_chain(
                BatchSender(anvil.rpc, anvil.chain, anvil.key(0)),
                NETWORK,
                parameters,
                hub=True,
                venue=True,
                markets=[NewMarket(symbol("ETH-USD"), 3_000 * 10**8)],
                assets=[("USDC", 10**8), ("WETH", 3_000 * 10**8)],
                receivers=[account_id(NETWORK, at.to_bytes(20)) for at in range(4)],
            )
        result, spec = (
            "refused",
            NetworkSpec(
                NETWORK, 0, 500, chain.id, (chain,), parameters.encode(), rule_set=RULE_SET
            ),
        )
        await prove_contracts(anvil.rpc, spec, chain)
        result = "accepted"
    except LocalError:
        pass
    await anvil.rpc.call("evm_revert", [before])
    return result


async def changes(anvil: Anvil) -> list[Change]:
    """Check that an honest deployment is accepted, and return the changes of its contracts."""
    lengths: dict[str, int] = {}
    assert await outcome(anvil, None, lengths) == "accepted"
    return [
        Change(name, offset)
        for name, length in lengths.items()
        for size in [len(artifact(name).bytecode)]
        for offset in (size - _IN_SOURCE_HASH, size // 2, *range(size + 31, length, 32))
    ]
