"""Contracts between a venue and a feed, with the getters of those on live chains."""

from keeper.devnet.contract_harness import Contract, ContractHarness
from tests.support.protocols.stand_in_tokens import compiled

_FEED = """
interface Feed:
    def latestAnswer() -> int256: view
"""
_PROXY = (
    _FEED
    + """
aggregator: public(address)

@deploy
def __init__(feed: address):
    self.aggregator = feed

@external
def replace(feed: address):
    self.aggregator = feed

@external
@view
def latestAnswer() -> int256:
    return staticcall Feed(self.aggregator).latestAnswer()
"""
)
_MORPHO_ORACLE = (
    _FEED
    + """
BASE_FEED_1: public(immutable(address))

@deploy
def __init__(feed: address):
    BASE_FEED_1 = feed

@external
@view
def price() -> uint256:
    return convert(staticcall Feed(BASE_FEED_1).latestAnswer(), uint256) * 10**16
"""
)
SVR_CUTOFF_S = 10
_SVR_FEED = (
    _FEED
    + f"""
event AnswerUpdated:
    current: indexed(int256)
    roundId: indexed(uint256)
    updatedAt: uint256

event SecondaryRoundIdUpdated:
    secondaryRoundId: indexed(uint32)

effective: int256
logged: int256
effective_at: uint256
round: uint32

@deploy
def __init__(feed: address):
    self.logged = staticcall Feed(feed).latestAnswer()

@internal
@view
def _answer() -> int256:
    return self.logged if block.timestamp >= self.effective_at else self.effective

@internal
def _transmit(answer: int256, delay: uint256):
    self.effective = self._answer()
    self.logged = answer
    self.effective_at = block.timestamp + delay
    self.round += 1
    log AnswerUpdated(
        current=answer, roundId=convert(self.round, uint256), updatedAt=block.timestamp
    )

@external
def transmit(answer: int256):
    self._transmit(answer, {SVR_CUTOFF_S})

@external
def transmitSecondary(answer: int256):
    self._transmit(answer, 0)
    log SecondaryRoundIdUpdated(secondaryRoundId=self.round)

@external
@view
def latestAnswer() -> int256:
    return self._answer()

@external
@view
def typeAndVersion() -> String[32]:
    return "DualAggregator 1.0.0"
"""
)


async def feed_proxy(harness: ContractHarness, feed: Contract) -> Contract:
    """Deploy a proxy like Chainlink's: it answers for an aggregator, which emits the logs."""
    return await harness.deploy(*compiled(_PROXY), feed.address)


async def morpho_oracle(harness: ContractHarness, feed: Contract) -> Contract:
    """Deploy a Morpho oracle of a token with 18 decimals, in a dollar token with 6."""
    return await harness.deploy(*compiled(_MORPHO_ORACLE), feed.address)


async def svr_feed(harness: ContractHarness, feed: Contract) -> Contract:
    """Deploy a stand-in for Chainlink's SVR aggregator, which starts at another feed's answer.

    `transmit` logs an answer, which takes effect `SVR_CUTOFF_S` later without another log.
    `transmitSecondary`, the transaction that is auctioned, makes an answer effective at once.
    """
    return await harness.deploy(*compiled(_SVR_FEED), feed.address)
