# pragma version 0.4.3
# pragma evm-version prague
"""
@title gated
@license Apache-2.0
@notice Checks actions with the chain's circuit breaker and reports token flows to it.
@dev A module. The deployer can set (bind) a breaker once; without one, nothing is restricted.
    `_let_out` checks, rate-limits and counts a payment. `_require_room` checks a payment that is
    made later. `_count` only reports an amount, which the Breaker contract never rejects.
"""

event Bound:
    breaker: indexed(address)

# Actions, numbered as in Breaker.vy.
INCREASE: constant(uint8) = 1
WITHDRAW: constant(uint8) = 2
LIQUIDATE: constant(uint8) = 4

deployer: address  # may bind the breaker once; empty afterwards
breaker: address


@deploy
def __init__():
    self.deployer = msg.sender


@internal
def _bind(breaker: address):
    assert msg.sender == self.deployer, "breaker: not the deployer"
    assert breaker != empty(address), "breaker: zero address"
    self.deployer = empty(address)
    self.breaker = breaker
    log Bound(breaker=breaker)


@internal
@view
def _require_open(scope: bytes32, action: uint8):
    # Reverts if the action is stopped for this scope (a market or an asset) or globally.
    breaker: address = self.breaker
    if breaker != empty(address):
        raw_call(
            breaker,
            abi_encode(scope, action, method_id=method_id("require_open(bytes32,uint8)")),
            is_static_call=True,
        )


@internal
@view
def _require_room(asset: bytes32, amount: uint256):
    breaker: address = self.breaker
    if breaker != empty(address):
        raw_call(
            breaker,
            abi_encode(asset, amount, method_id=method_id("require_room(bytes32,uint256)")),
            is_static_call=True,
        )


@internal
def _let_out(asset: bytes32, amount: uint256):
    breaker: address = self.breaker
    if breaker != empty(address):
        raw_call(breaker, abi_encode(asset, amount, method_id=method_id("let_out(bytes32,uint256)")))


@internal
def _count(asset: bytes32, inbound: bool, amount: uint256):
    # A failure reverts the caller: an uncounted deposit would make later releases revert.
    breaker: address = self.breaker
    if breaker != empty(address):
        raw_call(
            breaker,
            abi_encode(asset, inbound, amount, method_id=method_id("count(bytes32,bool,uint256)")),
        )
