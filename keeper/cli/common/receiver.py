"""Apply the check of a payment's receiver to the chains of a keeper's home."""

from collections.abc import Collection
from functools import partial

from keeper.cli.common.onchain import session_of
from keeper.common.units import ChainId
from keeper.node.holdings import evm_chains
from keeper.settings import config, network
from keeper.transactions.receiver import check_receiver, contracts_of


async def check_payment(
    settings: config.Config, to: bytes, paying: Collection[ChainId], tokens: Collection[bytes] = ()
) -> None:
    """Return only if an address is none of `tokens`, and can use what it is paid on some chains.

    Raises:
        ConfigError: the payment would be lost.
        UnreachableError: only a chain that cannot be read could rule that out.
    """
    specs = network.load(settings.network_file).chains if settings.network_file.exists() else ()
    contracts = {*tokens, *contracts_of(specs)}
    session = session_of(settings)
    chains = session.chains(evm_chains(settings))
    await session.step(partial(check_receiver, chains, to, paying, contracts))
