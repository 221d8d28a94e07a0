# pragma version 0.4.3
# pragma evm-version prague
"""
@title awarding
@license Apache-2.0
@notice The Award struct that members vote for, and the hash of its leaf.
@dev A module of Awards, which executes awards, and of Bonds, which locks the winner's stake.
"""

struct Award:
    task: bytes32
    account: bytes32
    venue: address
    market: bytes32
    max_size: uint256
    price: uint256  # µUSD that the winner (rank 0) pays
    ranks: DynArray[address, MAX_RANKS]  # the winner, then the fallback keepers
    start: uint64  # unix time on the target chain
    exclusive: uint64  # seconds in which only the winner may execute
    step: uint64  # seconds between the starts of the fallback keepers' windows
    open_at: uint64  # time from which anyone may execute
    last: uint64  # last second in which the award can be executed
    lock: uint256  # wei of rank 0's bond at stake
    bonus_ppm: uint256  # share of the closed notional that the account pays; it determined the size
    position: int256  # the signed size that keepers saw; what exceeded `max_size` then stays open
    mark: uint256  # the agreed price at which the position closes, in 1e-8 USD

MAX_RANKS: constant(uint256) = 4
AWARD_TYPE: constant(bytes32) = keccak256("Award(bytes32 network,uint32 epoch,uint64 chain,address contract,bytes32 task,bytes32 account,address venue,bytes32 market,uint256 maxSize,uint256 price,address[] ranks,uint64 start,uint64 exclusive,uint64 step,uint64 openAt,uint64 last,uint256 lock,uint256 bonusPpm,int256 position,uint256 mark)")


@internal
@pure
def _leaf(network: bytes32, epoch: uint32, chain_id: uint64, awards: address, award: Award) -> bytes32:
    # The ranks are hashed as 32-byte words: the ABI encoding without offset and length.
    words: Bytes[192] = abi_encode(award.ranks)
    encoded: Bytes[672] = abi_encode(
        AWARD_TYPE,
        network,
        epoch,
        chain_id,
        awards,
        award.task,
        award.account,
        award.venue,
        award.market,
        award.max_size,
        award.price,
        keccak256(slice(words, 64, 32 * len(award.ranks))),
        award.start,
        award.exclusive,
        award.step,
        award.open_at,
        award.last,
        award.lock,
        award.bonus_ppm,
        award.position,
        award.mark,
    )
    return keccak256(keccak256(encoded))
