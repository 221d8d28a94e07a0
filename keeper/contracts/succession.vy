# pragma version 0.4.3
# pragma evm-version prague
"""
@title succession
@license Apache-2.0
@notice Lets the committee's members elect a successor contract, which becomes final after a delay.
@dev
    votes of a quorum     ─▶ Successor(address, ready) ─┬─ another is elected ─▶ the delay restarts
                                                        └─ `ready` has passed ─▶ final
                                     the first balance is moved ─▶ Succeeded(address)

    A module. Members vote from their operator accounts, so a stolen threshold key cannot elect
    a successor. Votes count within one epoch and until a successor is elected. Keepers index the
    successor's events from the block of `Succeeded` on.
"""
from keeper.contracts import sealing

uses: sealing

interface IElectorate:
    def current() -> uint32: view
    def is_member(epoch: uint32, operator: address) -> bool: view
    def quorum(epoch: uint32) -> uint256: view

event Successor:
    successor: indexed(address)
    ready: uint64  # time from which balances can be moved there; 0: the election was withdrawn

event Succeeded:
    successor: indexed(address)  # from this block on, the successor holds balances too

DELAY: immutable(uint64)  # seconds

elected: address
ready: uint64
elections: uint256  # votes of an earlier election no longer count
votes: HashMap[bytes32, uint256]
voted: HashMap[bytes32, HashMap[address, bool]]
migration_begun: bool


@deploy
def __init__(delay: uint64):
    DELAY = delay


@external
@view
def successor() -> (address, uint64, uint64):
    """
    @notice The successor, the time from which balances can move there, and the delay in seconds.
    """
    return self.elected, self.ready, DELAY


@internal
def _vote(successor: address):
    assert self.ready == 0 or block.timestamp < convert(self.ready, uint256), "succession: already final"
    assert successor != self.elected, "succession: already elected"
    committee: IElectorate = IElectorate(sealing.COMMITTEE.address)
    epoch: uint32 = staticcall committee.current()
    assert staticcall committee.is_member(epoch, msg.sender), "succession: not a member"
    ballot: bytes32 = keccak256(abi_encode(epoch, self.elections, successor))
    assert not self.voted[ballot][msg.sender], "succession: voted already"
    self.voted[ballot][msg.sender] = True
    votes: uint256 = self.votes[ballot] + 1
    self.votes[ballot] = votes
    if votes < staticcall committee.quorum(epoch):
        return
    if self.elected != empty(address):
        log Successor(successor=self.elected, ready=0)
    self.elections += 1
    self.elected = successor
    self.ready = 0
    if successor != empty(address):
        self.ready = convert(block.timestamp, uint64) + DELAY
        log Successor(successor=successor, ready=self.ready)


@internal
def _begin_move() -> address:
    assert self.ready != 0, "succession: no successor"
    assert block.timestamp >= convert(self.ready, uint256), "succession: delay not over"
    if not self.migration_begun:
        self.migration_begun = True
        log Succeeded(successor=self.elected)
    return self.elected
