"""Circle's service for CCTP, with its published rate limit and the ways in which it fails.

The rules are those of developers.circle.com/cctp: the technical guide, and "Resolve attestation
issues". A burn that cannot be fast is attested without a fee once its block is final.
"""

import math
from collections import deque
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any

from keeper.bridges import known
from keeper.bridges.cctp.lane import MESSAGE_SENT_TOPIC
from keeper.bridges.cctp.message import decode
from keeper.common.abi import decode_output
from keeper.devnet.services.cctp_attester import FEE_PPM, CctpAttester, nonce_of
from tests.support.chains.base_arbitrum_chains import ATTESTER, BASE, MESSENGER, Stage
from tests.support.faults import clock
from tests.support.faults.chain import WorldChain
from tests.support.faults.transport import HttpReply, HttpRequest, json_reply
from tests.support.faults.world import World
from tests.support.protocols.lending import USD

ATTESTATION_S, STANDARD_S = 14, 1_140
"""Circle attests a fast transfer in 8 to 20 s, and a standard one from a rollup in 15 to 19 min."""
MAX_REQUESTS_PER_S, BLOCKED_S = 35, 300
"""After more requests in a second, Circle answers all with HTTP 429 for five minutes."""
NOTICE_S = 90
"""The guard's trigger or status must follow an outage within this time."""
SLOW_TRIGGER = 1.25
"""The documented trigger for funds that need a standard transfer."""
_ALLOWANCE, _HIGH_FEE_PPM = 10_000_000, 10_000
_PAUSED_SLOT = "0x2"


class Outage(StrEnum):
    """The failures that a keeper can see before it sends a transfer."""

    SLOW = "slow"
    """The fee of a fast transfer is above what the keeper offers."""
    EXHAUSTED = "exhausted"
    """The allowance for fast transfers is used up."""
    DEAD = "dead"
    """The service answers only HTTP 503."""
    PAUSED = "paused"
    """The contracts are paused."""

    @property
    def stops_transfers(self) -> bool:
        """Whether not even a standard transfer arrives."""
        return self in (Outage.DEAD, Outage.PAUSED)


class Circle:
    """Attests a fast burn after `delay_s`.

    Args:
        key: the attester's.
        by_domain: the chains.
        exceeded_limits: receives a line whenever a keeper passes the rate limit.
    """

    def __init__(
        self,
        key: bytes,
        by_domain: Mapping[int | None, WorldChain],
        exceeded_limits: Callable[[str], None],
    ) -> None:
        self.delay_s = float(ATTESTATION_S)
        self._chains = by_domain
        self._report = exceeded_limits
        self.outage: Outage | None = None
        self.outage_since = math.inf
        self._attester = CctpAttester(key, {})
        self._requests: deque[float] = deque(maxlen=MAX_REQUESTS_PER_S + 1)
        self._blocked_until = -math.inf

    @property
    def is_on_time(self) -> bool:
        """Whether a transfer takes its usual time."""
        return self.delay_s <= ATTESTATION_S and self.outage is None

    def set_outage(self, outage: Outage | None) -> None:
        """Begin an outage, or end it."""
        self.outage, self.outage_since = outage, clock.now()
        self._attester.allowance = 0 if outage is Outage.EXHAUSTED else _ALLOWANCE
        self._attester.fee_ppm = _HIGH_FEE_PPM if outage is Outage.SLOW else FEE_PPM

    def answer(self, request: HttpRequest) -> HttpReply:
        """Answer a request to its API."""
        attester = self._attester
        if self._is_blocked():
            return json_reply({"error": "Too Many Requests"}, 429)
        if self.outage is Outage.DEAD:
            return json_reply({"error": "Service Unavailable"}, 503)
        if request.path.endswith("/allowance"):
            updated = datetime.fromtimestamp(clock.now(), UTC).isoformat()
            return json_reply({"allowance": attester.allowance, "lastUpdated": updated})
        if "/fees/" in request.path:
            response = attester._fees("")
        else:
            for domain, chain in self._chains.items():
                if request.path.endswith(f"/{domain}") and self.outage is not Outage.PAUSED:
                    self._attest(chain)
            response = attester._answer(request.query)
        return HttpReply(response.body, response.status)

    def _is_blocked(self) -> bool:
        """Count a request against the rate limit."""
        self._requests.append(now := clock.now())
        is_over = len(self._requests) > MAX_REQUESTS_PER_S and now - self._requests[0] < 1
        if is_over and now >= self._blocked_until:
            self._blocked_until = now + BLOCKED_S
            self._report(f"Circle got more than {MAX_REQUESTS_PER_S} requests in a second")
        return now < self._blocked_until

    def _attest(self, chain: WorldChain) -> None:
        attested = self._attester.attested
        for age_s in (self.delay_s, max(self.delay_s, STANDARD_S)):
            burns = [
                log
                for log in _burns(chain, age_s)
                if attested.get(log["transactionHash"], [{}])[0].get("status") != "complete"
            ]
            for log in burns:
                attested.pop(log["transactionHash"], None)
            self._attester.attest(burns, is_final=age_s >= STANDARD_S)


class WorldCircle(Circle):
    """The service for a world's chains, whose contracts it can pause."""

    def __init__(self, key: bytes, by_domain: Mapping[int | None, WorldChain], world: World):
        super().__init__(key, by_domain, lambda line: world.exceeded_limits.append(line))
        world.bridges.append(self.undelivered_usd)

    def set_outage(self, outage: Outage | None) -> None:
        """Begin an outage, or end it."""
        if Outage.PAUSED in (outage, self.outage):
            flag = f"0x{outage is Outage.PAUSED:064x}"
            for chain in self._chains.values():
                chain.anvil("anvil_setStorageAt", MESSENGER, _PAUSED_SLOT, flag)
                sender = chain.anvil("eth_accounts")[0]
                chain.send(sender, sender)  # the next block has the new flag
        super().set_outage(outage)

    def undelivered_usd(self) -> float:
        """Return the dollars that are burned, and not minted on their destination."""
        units = 0
        for log in (log for chain in self._chains.values() for log in _burns(chain, 0)):
            burn = decode(decode_output(("bytes",), bytes.fromhex(log["data"][2:]))[0])
            contract = "0x" + burn.messenger[12:].hex()
            used = self._chains[burn.destination].read(
                contract, "usedNonces(bytes32)", nonce_of(log)
            )
            units += 0 if any(used) else burn.amount
        return units / USD


def _burns(chain: WorldChain, age_s: float) -> list[Any]:
    """Return the logs of the burns that have at least an age."""
    chain.advance()
    head = max(chain.number_at(clock.now() - age_s), chain.settled)
    query = {"fromBlock": hex(chain.settled), "topics": ["0x" + MESSAGE_SENT_TOPIC.hex()]}
    return chain.logs(query, head)


def circle_of(stage: Stage, world: World) -> WorldCircle:
    """Return Circle's service for the world's chains, whose contracts a stage has deployed."""
    by_domain = {known.cctp_domain(chain.id): chain for chain in world.chains}
    return WorldCircle(stage.harnesses[BASE].anvil.key(ATTESTER), by_domain, world)
