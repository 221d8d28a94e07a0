# pragma version 0.4.3
# pragma evm-version prague
"""
@title DevFeed
@license Apache-2.0
@notice A price feed for local networks, with Chainlink's AggregatorV3Interface. Its deployer sets the price.
"""

struct Round:
    answer: int256
    observed: uint256
    updated: uint256

event AnswerUpdated:
    current: indexed(int256)
    roundId: indexed(uint256)
    updatedAt: uint256

decimals: public(constant(uint8)) = 8
version: public(constant(uint256)) = 1
description: public(String[32])
owner: public(immutable(address))
round: uint80
rounds: HashMap[uint80, Round]


@deploy
def __init__(description: String[32], answer: int256):
    """
    @param description For instance "ETH / USD".
    @param answer First price, 1e-8 USD.
    """
    owner = msg.sender
    self.description = description
    self._set(answer, block.timestamp, block.timestamp)


@external
def set_answer(answer: int256):
    """
    @notice Publish a price, 1e-8 USD, as of now.
    """
    assert msg.sender == owner, "feed: not the owner"
    self._set(answer, block.timestamp, block.timestamp)


@external
def set_answer_at(answer: int256, updated: uint256):
    """
    @notice Publish a price with any timestamp, to simulate a stale feed.
    """
    assert msg.sender == owner, "feed: not the owner"
    self._set(answer, updated, updated)


@external
def report(answer: int256, observed: uint256):
    """
    @notice Publish a price that was observed earlier, as real feeds do.
    """
    assert msg.sender == owner, "feed: not the owner"
    self._set(answer, observed, block.timestamp)


@external
@view
def latestAnswer() -> int256:
    """
    @notice The latest price, as Aave's oracle reads it.
    """
    return self.rounds[self.round].answer


@external
@view
def latestRoundData() -> (uint80, int256, uint256, uint256, uint80):
    """
    @notice Round id, answer, observed at, updated at, answered in round.
    """
    return self._round(self.round)


@external
@view
def getRoundData(round: uint80) -> (uint80, int256, uint256, uint256, uint80):
    """
    @notice Like `latestRoundData`, for any round.
    """
    assert 0 < round and round <= self.round, "feed: no such round"
    return self._round(round)


@internal
@view
def _round(id: uint80) -> (uint80, int256, uint256, uint256, uint80):
    stored: Round = self.rounds[id]
    return id, stored.answer, stored.observed, stored.updated, id


@internal
def _set(answer: int256, observed: uint256, updated: uint256):
    self.round += 1
    self.rounds[self.round] = Round(answer=answer, observed=observed, updated=updated)
    log AnswerUpdated(current=answer, roundId=convert(self.round, uint256), updatedAt=updated)
