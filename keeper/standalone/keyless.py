"""A standalone node whose guard has an address and no key, for forks that impersonate it."""

import secrets
from collections.abc import Callable, Mapping
from functools import partial

from keeper.chain.evm.client import EvmChain
from keeper.common.units import ChainId
from keeper.settings.config import Config
from keeper.settings.keys import Keys
from keeper.settings.sections import Address, SignerSection
from keeper.standalone.node import StandaloneNode
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.signer import Sender, UnsignedTransaction, with_signature

_NO_SIGNATURE = bytes(64) + bytes([27])
"""r and s are zero, which ECDSA forbids. No real chain accepts such a transaction."""


class _KeylessSender(Sender):
    async def signed(self, transaction: UnsignedTransaction) -> tuple[bytes, bytes]:
        return with_signature(transaction, _NO_SIGNATURE)


class KeylessNode(StandaloneNode):
    """The node of `keeper run` on the given chains. `account` is the address of its guard."""

    _searches_loans = False
    """On a fork, a search would cost the user's endpoint one request for each market."""

    def __init__(self, config: Config, account: bytes, chains: Mapping[ChainId, EvmChain]) -> None:
        self._given_chains, self._account = chains, account
        # This section only names the account, because `_senders` replaces its signing service.
        named = SignerSection(
            "http://unused.invalid", {SenderRole.SETTLEMENT.value: Address(account)}
        )
        super().__init__(config, Keys(secrets.token_bytes(32), bytes(32), named))

    def _evm_chain(self, chain: ChainId, *, failover: bool = False) -> EvmChain:
        return self._given_chains[chain]

    def _senders(self) -> Mapping[tuple[ChainId, SenderRole], Callable[[], Sender]]:
        sender = partial(_KeylessSender, self._account)
        return {(chain, SenderRole.SETTLEMENT): sender for chain in self._given_chains}
