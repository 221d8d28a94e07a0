# pragma version 0.4.3
# A venue that closes nothing and reports the auction price as the bonus.


@external
def liquidate(
    task: bytes32,
    account: bytes32,
    market: bytes32,
    size: uint256,
    payee: bytes32,
    price: uint256,
    bonus_ppm: uint256,
) -> (uint256, uint256, uint256):
    return size, 0, price
