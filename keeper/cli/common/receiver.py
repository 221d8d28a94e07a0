"""Apply the check of a payment's receiver to the chains of a keeper's home."""

from collections.abc import Collection
from functools import partial

from eth_utils.address import is_hex_address

from keeper.cli.common.onchain import evm_chains, session_of
from keeper.common.units import ChainId
from keeper.settings import config, network
from keeper.transactions.receiver import check_receiver, contracts_of

_VENUE_CONTRACT_KEYS = "pool", "blue", "data", "oracle", "router", "quoter"


async def check_payment(
    settings: config.Config,
    to: bytes,
    paying: Collection[ChainId],
    tokens: Collection[bytes] = (),
    *,
    may_be_unused: bool,
) -> None:
    """Return only if an address is none of `tokens`, and can use what it is paid on some chains.

    Raises:
        ConfigError: the payment would be lost.
        UnreachableError: only a chain that cannot be read could rule that out.
    """
    specs = network.load(settings.network_file).chains if settings.network_file.exists() else ()
    contracts = {*tokens, *contracts_of(specs), *_venue_contracts(settings)}
    session = session_of(settings)
    chains = session.chains(evm_chains(settings))
    await session.step(
        partial(check_receiver, chains, to, paying, contracts, may_be_unused=may_be_unused)
    )


def _venue_contracts(settings: config.Config) -> set[bytes]:
    values = (row.get(key) for row in settings.venues.values() for key in _VENUE_CONTRACT_KEYS)
    return {
        bytes.fromhex(one[-40:]) for one in values if isinstance(one, str) and is_hex_address(one)
    }
