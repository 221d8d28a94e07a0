"""Choose the governor's calls from the state of a chain's `Breaker` contract, and send them.

Each chain's contract has its own governor. A Bitcoin-family chain has no contract, so the hub's
records its pause and its curse, in that chain's scope. An action that is already done has no calls.

From contract version 7 on, only members lift a curse or exclude a feed.
"""

from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass, replace
from typing import Any

from eth_utils.address import to_checksum_address

from keeper.chain.evm import codec
from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import Chain
from keeper.common.abi import address
from keeper.common.errors import ConfigError
from keeper.common.formatting import utc_time
from keeper.common.units import ChainId, symbol_text
from keeper.contracts import decode_result, encode_call
from keeper.contracts.records.events import unsigned
from keeper.margin.breaker import GLOBAL_SCOPE, BreakerLevel, RestrictedAction, chain_scope
from keeper.margin.feeds import exclusion_scope, feeds_by_asset
from keeper.settings.network import Feed, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.breaker_levels import GRADED_TOPIC
from keeper.snapshot.clearing.pools import pool_credit
from keeper.transactions.calls import BatchCall
from keeper.transactions.sessions.session import Session
from keeper.transactions.signing.signer import Sender

NOBODY = bytes(20)
PAUSE_S, PAUSE_PERIOD_S = 6 * 3_600, 7 * 86_400
"""As in `Breaker.vy`: the length of the governor's pause, and the time from one to the next."""
VOTE_GAS = CallKind.DECIDING_VOTE.assumed(amsterdam=True)
"""A vote costs more than its estimate if other votes arrive first and make it the deciding one.
Unused gas costs nothing, so the figure for the Amsterdam hard fork also serves before that fork."""


@dataclass(frozen=True, slots=True)
class GovernorCalls:
    """Calls to a `Breaker`, in order. It accepts them only from `sender`."""

    chain: ChainId
    sender: bytes
    breaker: bytes
    data: tuple[bytes, ...]
    min_gas: int = 0


Action = Callable[["Governor"], Awaitable[GovernorCalls]]


def refuse_last_feed(network: NetworkSpec, scope: bytes, excluded: Collection[bytes]) -> None:
    """Raise ConfigError if a feed's exclusion, after these others, leaves an asset without one."""
    parameters = Parameters.decode(network.parameters)
    for market, feeds in feeds_by_asset(network.all_feeds(), parameters).items():
        if {exclusion_scope(*row) for row in feeds.items()}.difference(excluded) == {scope}:
            raise ConfigError(
                f"this is the last feed of {symbol_text(market)}",
                remedy="include another feed first, or use `keeper network governor pause`",
            )


class Governor:
    """The governor's role on one chain of a network."""

    def __init__(self, session: Session, network: NetworkSpec, chain: ChainId) -> None:
        """Find the contract. Raises ConfigError if the network has none for this chain."""
        is_on_hub = bool(network.chain(chain).ledger)
        self._session, self._network = session, network
        self.chain = network.hub if is_on_hub else chain
        """The chain that has the contract."""
        self._scope = chain_scope(chain) if is_on_hub else GLOBAL_SCOPE
        breaker = network.chain(self.chain).contract("Breaker")
        if breaker is None:
            raise ConfigError(f"chain {self.chain} has no Breaker contract", where="network.json")
        self._breaker = breaker
        self._only_brakes = network.contracts_on(self.chain).pauses_expire

    async def status(self) -> dict[str, Any]:
        """Return who has the role, and what is paused or cursed."""
        nominee = await self._nominee()
        return {
            "governor": to_checksum_address(await self._read("governor")),
            "nominee": None if nominee == NOBODY else to_checksum_address(nominee),
            "paused": await self._read("paused", self._scope),
            "cursed": [action.name.lower() for action in await self._cursed_actions()],
        }

    async def pause(self) -> GovernorCalls:
        """Return the call that pauses the chain.

        Raises:
            ConfigError: this week's six hours have passed.
        """
        if self._only_brakes and (began := await self._read("pause_began")):
            now = (await self._session.read(self.chain, lambda chain: chain.head())).timestamp
            if began + PAUSE_S <= now < began + PAUSE_PERIOD_S:
                raise ConfigError(
                    f"the governor cannot pause again before {utc_time(began + PAUSE_PERIOD_S)}",
                    remedy="a quorum of members can, with `keeper network approve pause`",
                )
        is_paused = await self._read("paused", self._scope)
        return await self._calls("pause", [] if is_paused else [(self._scope,)])

    async def resume(self) -> GovernorCalls:
        """Return the call that ends a pause."""
        is_paused = await self._read("paused", self._scope)
        return await self._calls("unpause", [(self._scope,)] if is_paused else [])

    async def lift(self, *, is_immediate: bool = False, member: bytes = b"") -> GovernorCalls:
        """Return the calls that end a curse. `SIGN` is first, or keepers could renew the others.

        They are a `member`'s votes, or before contract version 7 the governor's calls.

        Raises:
            ConfigError: reverted decisions may still be valid, unless the lift `is_immediate`.
        """
        if not member:
            self._require_older_contract("lift")
        elif not self._only_brakes:
            remedy = "the governor runs `keeper network governor lift`"
            raise ConfigError("this network's contracts take no votes on a curse", remedy=remedy)
        actions = (await self._cursed_actions())[::-1]
        must_wait = actions and self._scope == GLOBAL_SCOPE and not is_immediate
        if must_wait and (expiry := await self._session.read(self.chain, self._reverted_expiry)):
            raise ConfigError(
                f"decisions of the reverted blocks may be valid until {utc_time(expiry)}. If one"
                " is sent again after the lift, keepers take it for forged, revoke the group key,"
                " and charge or block its receiver",
                remedy="repeat the command after that time, or accept this risk with --now",
            )
        calls = await self._calls("lift", [(self._scope, int(action)) for action in actions])
        return replace(calls, sender=member, min_gas=VOTE_GAS) if member else calls

    async def exclude_feed(self, chain: ChainId, feed: Feed) -> GovernorCalls:
        """Return the hub's call that excludes a feed.

        Raises:
            ConfigError: an asset would have no feed left.
        """
        self._require_older_contract("exclusion")
        scope = exclusion_scope(chain, feed)
        scopes = {exclusion_scope(*row) for row in self._network.all_feeds()}
        excluded = [one for one in scopes if await self._read("paused", one)]
        refuse_last_feed(self._network, scope, excluded)
        return await self._calls("pause", [] if scope in excluded else [(scope,)])

    async def include_feed(self, chain: ChainId, feed: Feed) -> GovernorCalls:
        """Return the hub's call that ends a feed's exclusion."""
        self._require_older_contract("exclusion --withdraw")
        scope = exclusion_scope(chain, feed)
        return await self._calls("unpause", [(scope,)] if await self._read("paused", scope) else [])

    async def propose(self, proposal: bytes) -> GovernorCalls:
        """Return the call that proposes parameters."""
        return await self._calls("propose_parameters", [(proposal,)])

    async def hand_over(self, nominee: bytes) -> GovernorCalls:
        """Return the call that nominates the next governor, or `NOBODY`."""
        self._require_own_contract()
        is_nominated = await self._nominee() == nominee
        return await self._calls("hand_over", [] if is_nominated else [(nominee,)])

    async def accept(self) -> GovernorCalls:
        """Return the call by which the nominee takes the role."""
        self._require_own_contract()
        if (nominee := await self._nominee()) == NOBODY:
            return await self._calls("accept", [])
        call = encode_call("Breaker", "accept")
        return GovernorCalls(self.chain, nominee, self._breaker, (call,))

    async def send(self, action: Action, key: Sender) -> list[str]:
        """Send an action's calls, and return the hashes of their mined transactions.

        Raises:
            ConfigError: the contract does not accept them from this key.
        """
        head = await self._session.read(self.chain, lambda chain: chain.head())
        calls = await action(self)
        if calls.sender != key.address:
            raise ConfigError(
                f"only {to_checksum_address(calls.sender)} can do this, and the key is that of"
                f" {to_checksum_address(key.address)}",
                remedy="give that account's key, or use --print if it is a contract",
            )
        batch = [BatchCall(self._breaker, data, min_gas=calls.min_gas) for data in calls.data]
        receipts = await self._session.send(self.chain, key, batch) if batch else []
        hashes = [codec.to_hex(receipt.transaction) for receipt in receipts]
        if any(receipt.block.number <= head.ref.number for receipt in receipts):
            # The session has resumed an interrupted command, whose effect may be undone by now.
            return await self.send(action, key) or hashes
        return hashes

    def _require_older_contract(self, approval: str) -> None:
        if self._only_brakes:
            remedy = f"each member runs `keeper network approve {approval}`"
            raise ConfigError("in this network, only a quorum of members can do so", remedy=remedy)

    def _require_own_contract(self) -> None:
        if self._scope != GLOBAL_SCOPE:
            remedy = f"give --chain {self.chain}"
            raise ConfigError("this chain has the hub's governor", remedy=remedy)

    async def _nominee(self) -> bytes:
        return address(await self._read("next_governor"))

    async def _cursed_actions(self) -> list[RestrictedAction]:
        return [
            action
            for action in RestrictedAction
            if (await self._read("grades", self._scope, int(action)))[0] == BreakerLevel.CURSED
        ]

    async def _reverted_expiry(self, chain: Chain) -> int | None:
        """Return when all decisions from before the curse expire, or None if they have expired."""
        clearing = Parameters.decode(self._network.parameters).clearing
        lifetimes = clearing.credit_blocks, clearing.release_blocks, clearing.transfer_blocks
        lifetime_s = max(pool_credit.LIFETIME_S, *lifetimes)
        start = self._network.chain(self.chain).start_block
        first = head = await chain.head()
        while first.ref.number > start and first.timestamp + lifetime_s >= head.timestamp:
            depth = 2 * (head.ref.number - first.ref.number) + 1
            (first,) = await chain.by_number([max(start, head.ref.number - depth)])
        logs = await chain.history([self._breaker], first.ref.number, head.ref, [GRADED_TOPIC])
        for log in reversed(logs):
            if log.topics[1] == self._scope and unsigned(log.data, 0) == BreakerLevel.CURSED:
                expiry = (await chain.by_number([log.block.number]))[0].timestamp + lifetime_s
                return expiry if expiry >= head.timestamp else None
        return None

    async def _calls(self, function: str, arguments: Sequence[Sequence[object]]) -> GovernorCalls:
        data = tuple(encode_call("Breaker", function, *values) for values in arguments)
        governor = address(await self._read("governor"))
        return GovernorCalls(self.chain, governor, self._breaker, data)

    async def _read(self, function: str, *arguments: object) -> Any:
        data = encode_call("Breaker", function, *arguments)
        result = await self._session.call(self.chain, self._breaker, data)
        if not result:
            raise ConfigError(
                f"there is no Breaker at {to_checksum_address(self._breaker)}",
                remedy="check network.json and the chain's endpoint",
            )
        return decode_result("Breaker", function, result)[0]
