"""Find the LTV limit from which an owner's Morpho loan can be pre-liquidated.

No contract lists a market's PreLiquidation contracts. They come from Morpho's API and from the
owners' `SetAuthorization` events, and the factory confirms each. Every reading of the market then
shows which of them an owner has authorized.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice

import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Call, Chain
from keeper.common.abi import calldata
from keeper.common.errors import RemoteFault
from keeper.venues import morpho_api
from keeper.venues.loans.market import read_outputs
from keeper.venues.loans.search import all_logs_about, known_name
from keeper.venues.morpho_blue import events, pre_liquidation
from keeper.venues.morpho_blue.pre_liquidation import PreLiquidationTerms
from keeper.venues.morpho_blue.section import MorphoSpec

RELOAD_S, RETRY_S = 3_600, 60
"""The time between two searches for a market's contracts, and until the first one has worked."""
SOURCE_TIMEOUT_S = 2.0
"""The readings of the market's chain wait for each source of a search, so it has little time."""
MAX_CONTRACTS = 8
"""Anyone can create one, and each adds to every reading. The authorized ones come first."""


class PreLiquidations:
    """The PreLiquidation contracts of one market. `failure` is why they are not known yet."""

    def __init__(self, chain: Chain, spec: MorphoSpec, market_id: bytes) -> None:
        self._chain, self._spec, self._id = chain, spec, market_id
        self._terms: dict[bytes, PreLiquidationTerms] = {}
        self._checked: frozenset[bytes] = frozenset()
        self._owners: frozenset[bytes] = frozenset()
        self._searched_s: int | None = None
        self._is_known, self.failure = False, ""

    async def refresh(self, owners: Sequence[bytes], now_s: int) -> bool:
        """Search if that is due, and return whether `reads` has changed. It raises no fault."""
        every_s, last_s = RELOAD_S if self._is_known else RETRY_S, self._searched_s
        is_due = last_s is None or abs(now_s - last_s) >= every_s or not self._owners >= {*owners}
        if not (self._spec.factory and owners and is_due):
            return False
        self._searched_s, self._owners, before = now_s, self._owners | {*owners}, self._terms
        try:
            await self._check(await self._candidates())
        except (RemoteFault, trio.TooSlowError) as error:
            cause = str(error) or "a search took too long"
            self.failure = "" if self._is_known else f"its pre-liquidations are unknown: {cause}"
        else:
            self._is_known, self.failure = True, ""
        return self._terms != before

    async def _candidates(self) -> frozenset[bytes]:
        """Ask both sources, because the list can lag and most endpoints refuse old events."""
        chain, blue, listed = self._chain, self._spec.blue, None
        if known_name({"kind": "morpho_blue", "chain": chain.id, "blue": "0x" + blue.hex()}):
            with trio.move_on_after(SOURCE_TIMEOUT_S), suppress(RemoteFault):
                url = morpho_api.MORPHO_API
                listed = frozenset(await morpho_api.list_pre_liquidations(url, chain.id, self._id))
        assert isinstance(chain, EvmChain)
        try:
            with trio.fail_after(SOURCE_TIMEOUT_S):
                topic = events.SET_AUTHORIZATION_TOPIC
                logs = await all_logs_about(chain, topic, sorted(self._owners), blue)
        except RemoteFault, trio.TooSlowError:
            if listed is None:
                raise
            return listed
        return frozenset(key[:20] for key in events.authorizations(logs)).union(listed or ())

    async def _check(self, candidates: frozenset[bytes]) -> None:
        """Keep the factory's contracts for this market. It costs a call only for new ones."""
        if candidates <= self._checked and len(self._terms) < MAX_CONTRACTS:
            return
        contracts, spec = sorted(candidates | self._terms.keys()), self._spec
        reads = [
            read
            for one in contracts
            for read in (
                pre_liquidation.factory_read(spec.factory, one),
                *pre_liquidation.terms_reads(one),
                *(pre_liquidation.authorized_read(spec.blue, who, one) for who in self._owners),
            )
        ]
        outputs, found = iter(await read_outputs(self._chain, reads)), []
        for contract in contracts:
            is_created, market_id, terms, *authorized = islice(outputs, 3 + len(self._owners))
            if any(is_created) and market_id == self._id and terms:
                decoded = pre_liquidation.decode_terms((market_id, terms))
                found.append((not any(map(any, authorized)), contract, decoded))
        self._terms = {contract: terms for _, contract, terms in sorted(found)[:MAX_CONTRACTS]}
        self._checked = frozenset(contracts)

    def reads(self, owners: Sequence[bytes]) -> list[Call]:
        """Return for each contract the price of its oracle, and each owner's authorization."""
        return [
            read
            for contract, terms in self._terms.items()
            for read in (
                Call(terms.oracle, calldata("price()")),
                *(pre_liquidation.authorized_read(self._spec.blue, o, contract) for o in owners),
            )
        ]

    def limits(
        self, owners: Sequence[bytes], outputs: Iterator[bytes], lltv: int, price: int
    ) -> list[int]:
        """Return each owner's lowest LTV limit in wad, by the price of the market's own oracle."""
        limits = [lltv] * len(owners)
        for terms in self._terms.values():
            own_price, *authorized = islice(outputs, 1 + len(owners))
            # A contract whose oracle fails cannot liquidate.
            limit = terms.lltv * int.from_bytes(own_price[:32]) // price if own_price else lltv
            limits = [
                min(known, limit) if any(answer) else known
                for known, answer in zip(limits, authorized, strict=True)
            ]
        return limits
