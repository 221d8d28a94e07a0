# pragma version 0.4.3
# pragma evm-version prague
# pragma optimize gas
"""
@title Intents
@license Apache-2.0
@notice ERC-7683 origin and destination settler. An attestation, the committee's sealed statement
    that an order was or was not filled, settles the order.
@dev
    origin       open / openFor ─▶ input locked ─┬─ Attestation of Filled   ─▶ claim: pays the filler
                                                 ├─ Attestation of Unfilled ─▶ refund: pays the user
                                                 └─ days after the deadline ─▶ escape: pays the user
    destination  fill ─▶ output to the recipient, or into a margin account of a Vault

    An order's input is a listed token, at least that token's minimum, and its deadline is at most
    MAX_LIFETIME away. If the order was auctioned, the attestation names the rebate, which
    `claim_with_rebate` takes from the input and pays to the user, whoever filled the order.

    The only order type is `Order`. A fill is identified by the order id and the hash of its origin
    data, so a fill with other data can neither block nor impersonate it. Order ids are always
    computed here. A refund needs an attestation too, because a local timeout could race a fill. If
    the token rejects a payout, the amount is recorded as owed and can be collected later. The value
    that a seal can settle without the members' individual votes is rate-limited (seal_limit.vy).
    The contract has no owner.
"""
from ethereum.ercs import IERC20
from keeper.contracts import erc7683
from keeper.contracts import proofs
from keeper.contracts import seal_limit
from keeper.contracts import sealing

initializes: sealing

interface IVault:
    def deposit_for(account: bytes32, token: address, amount: uint256): nonpayable

event Open:
    orderId: indexed(bytes32)
    resolvedOrder: erc7683.ResolvedCrossChainOrder

event Filled:
    orderId: indexed(bytes32)
    dataHash: indexed(bytes32)
    filler: indexed(address)
    payee: bytes32

event Closed:
    orderId: indexed(bytes32)
    to: address
    amount: uint256

event Rebated:
    orderId: indexed(bytes32)
    user: address
    amount: uint256

event Owed:  # the token rejected a payout; `amount` is the total that is owed
    who: indexed(address)
    token: indexed(address)
    amount: uint256

event LeafUsed:
    leaf: indexed(bytes32)

struct Order:
    inputToken: address
    inputAmount: uint256
    outputToken: bytes32
    outputAmount: uint256
    recipient: bytes32  # an address, or a margin account if `vault` is set
    vault: bytes32  # the vault to deposit into, or empty
    destinationChain: uint64
    destinationSettler: bytes32

struct Delivery:  # the origin data of a fill
    outputToken: bytes32
    outputAmount: uint256
    recipient: bytes32
    vault: bytes32
    fillDeadline: uint32

struct Listing:
    token: address
    minimum: uint256  # the smallest input

struct Locked:
    user: address
    token: address
    amount: uint256  # 0: unknown or closed
    dataHash: bytes32
    destinationChain: uint64
    destinationSettler: bytes32
    fillDeadline: uint32

ORDER_TYPE: constant(bytes32) = keccak256("Order(address inputToken,uint256 inputAmount,bytes32 outputToken,uint256 outputAmount,bytes32 recipient,bytes32 vault,uint64 destinationChain,bytes32 destinationSettler)")
GASLESS_TYPE: constant(bytes32) = keccak256("GaslessCrossChainOrder(address originSettler,address user,uint256 nonce,uint256 originChainId,uint32 openDeadline,uint32 fillDeadline,bytes32 orderDataType,bytes orderData)")
DOMAIN_TYPE: constant(bytes32) = keccak256("EIP712Domain(string name,string version,uint256 chainId,address verifyingContract)")
ATTESTATION_TYPE: constant(bytes32) = keccak256("Attestation(bytes32 network,uint32 epoch,uint64 chain,address contract,bytes32 eventHash)")
FILLED_TYPE: constant(bytes32) = keccak256("Filled(bytes32 orderId,bytes32 dataHash,bytes32 payee)")
REBATED_TYPE: constant(bytes32) = keccak256("FilledWithRebate(bytes32 orderId,bytes32 dataHash,bytes32 payee,uint256 rebate)")
UNFILLED_TYPE: constant(bytes32) = keccak256("Unfilled(bytes32 orderId,bytes32 dataHash)")
HALF_N: constant(uint256) = 57896044618658097711785492504343953926418782139537452191302581570759080747168
MAX_LISTINGS: constant(uint256) = 32
MAX_LIFETIME: constant(uint256) = 30 * 86_400  # seconds from opening to the fill deadline
CLOCK_SKEW: constant(uint256) = 86_400  # seconds by which the destination may lag the origin

ESCAPE: immutable(uint256)  # seconds after the fill deadline

orders: public(HashMap[bytes32, Locked])
filled: public(HashMap[bytes32, bytes32])  # keccak(order id, data hash) -> payee
nonces: public(HashMap[address, uint256])  # for `open`
used: public(HashMap[address, HashMap[uint256, bool]])  # nonces used by `openFor`
owed: public(HashMap[address, HashMap[address, uint256]])  # creditor -> token -> amount
minimum: public(HashMap[address, uint256])  # the smallest input; 0: the token is not listed

initializes: seal_limit
exports: (seal_limit.bind, seal_limit.vault)


@deploy
def __init__(snapshots: address, escape: uint256, listings: DynArray[Listing, MAX_LISTINGS]):
    """
    @param snapshots The Snapshots contract of this chain.
    @param escape Seconds after the fill deadline until the input can be refunded without keepers.
        It should be days.
    @param listings The tokens that an order can have as its input.
    """
    assert escape != 0, "intents: no escape delay"
    sealing.__init__(snapshots)
    seal_limit.__init__()
    ESCAPE = escape
    for listing: Listing in listings:
        self.minimum[listing.token] = listing.minimum


# ------------------------------------------------------------------ origin


@external
@nonreentrant
def open(order: erc7683.OnchainCrossChainOrder):
    """
    @notice Lock the caller's input for an order.
    """
    nonce: uint256 = self.nonces[msg.sender]
    self.nonces[msg.sender] = nonce + 1
    self._open(msg.sender, nonce, False, max_value(uint32), order)


@external
@nonreentrant
def openFor(
    order: erc7683.GaslessCrossChainOrder,
    signature: Bytes[65],
    originFillerData: Bytes[erc7683.MAX_DATA],
):
    """
    @notice Lock a user's input with the user's EIP-712 signature and token approval.
    @param originFillerData Unused by this settler.
    """
    self._check_gasless(order)
    assert convert(order.openDeadline, uint256) >= block.timestamp, "intents: too late to open"
    assert not self.used[order.user][order.nonce], "intents: nonce used"
    self.used[order.user][order.nonce] = True
    assert self._signer(order, signature) == order.user, "intents: not the user's signature"
    self._open(
        order.user,
        order.nonce,
        True,
        order.openDeadline,
        erc7683.OnchainCrossChainOrder(
            fillDeadline=order.fillDeadline,
            orderDataType=order.orderDataType,
            orderData=order.orderData,
        ),
    )


@external
@view
def resolve(order: erc7683.OnchainCrossChainOrder) -> erc7683.ResolvedCrossChainOrder:
    """
    @notice The resolved order that `open` would log for the caller now.
    """
    return self._resolve(
        msg.sender, self.nonces[msg.sender], False, max_value(uint32), order
    )


@external
@view
def resolveFor(
    order: erc7683.GaslessCrossChainOrder, originFillerData: Bytes[erc7683.MAX_DATA]
) -> erc7683.ResolvedCrossChainOrder:
    """
    @notice The resolved order that `openFor` would log.
    """
    self._check_gasless(order)
    return self._resolve(
        order.user,
        order.nonce,
        True,
        order.openDeadline,
        erc7683.OnchainCrossChainOrder(
            fillDeadline=order.fillDeadline,
            orderDataType=order.orderDataType,
            orderData=order.orderData,
        ),
    )


@external
@nonreentrant
def claim(
    seal: proofs.Seal,
    proof: DynArray[bytes32, proofs.MAX_PROOF],
    orderId: bytes32,
    payee: address,
):
    """
    @notice Pay the filler's payee, by a sealed attestation of the fill. Anyone may submit it.
    @dev Event hash: keccak(abi.encode(keccak("Filled(bytes32 orderId,bytes32 dataHash,bytes32
        payee)"), ...)).
    """
    locked: Locked = self.orders[orderId]
    assert locked.amount != 0, "intents: order is not open"
    word: bytes32 = convert(convert(payee, uint256), bytes32)
    self._require_attestation(
        seal,
        proof,
        locked,
        keccak256(abi_encode(FILLED_TYPE, orderId, locked.dataHash, word)),
    )
    self._close(orderId, locked, payee)


@external
@nonreentrant
def claim_with_rebate(
    seal: proofs.Seal,
    proof: DynArray[bytes32, proofs.MAX_PROOF],
    orderId: bytes32,
    payee: address,
    rebate: uint256,
):
    """
    @notice Pay `rebate` of the input to the user and the rest to the filler's payee, by a sealed
        attestation of an auctioned order's fill. Anyone may submit it.
    @dev Event hash: keccak(abi.encode(REBATED_TYPE, orderId, dataHash, payee, rebate)).
    """
    locked: Locked = self.orders[orderId]
    assert locked.amount != 0, "intents: order is not open"
    assert rebate <= locked.amount, "intents: rebate above the input"
    self._require_attestation(
        seal,
        proof,
        locked,
        keccak256(abi_encode(REBATED_TYPE, orderId, locked.dataHash, payee, rebate)),
    )
    locked.amount -= rebate
    self._close(orderId, locked, payee)
    log Rebated(orderId=orderId, user=locked.user, amount=rebate)
    self._pay(locked.token, locked.user, rebate)


@external
@nonreentrant
def refund(seal: proofs.Seal, proof: DynArray[bytes32, proofs.MAX_PROOF], orderId: bytes32):
    """
    @notice Refund the input, by a sealed attestation that the deadline passed without a fill.
    @dev Event hash: keccak(abi.encode(keccak("Unfilled(bytes32 orderId,bytes32 dataHash)"), ...)).
    """
    locked: Locked = self.orders[orderId]
    assert locked.amount != 0, "intents: order is not open"
    self._require_attestation(
        seal, proof, locked, keccak256(abi_encode(UNFILLED_TYPE, orderId, locked.dataHash))
    )
    self._close(orderId, locked, locked.user)


@external
@nonreentrant
def escape(orderId: bytes32):
    """
    @notice Refund the input long after the deadline, in case the quorum is permanently lost.
    """
    locked: Locked = self.orders[orderId]
    assert locked.amount != 0, "intents: order is not open"
    assert (
        block.timestamp >= convert(locked.fillDeadline, uint256) + ESCAPE
    ), "intents: delay not over"
    self._close(orderId, locked, locked.user)


@external
@nonreentrant
def collect(who: address, token: address):
    """
    @notice Retry a payout that the token rejected. Anyone may call.
    """
    amount: uint256 = self.owed[who][token]
    assert amount != 0, "intents: nothing owed"
    self.owed[who][token] = 0
    log Owed(who=who, token=token, amount=0)
    assert self._try_transfer(token, who, amount), "intents: token refused"


# ------------------------------------------------------------------ destination


@external
@nonreentrant
def fill(orderId: bytes32, originData: Bytes[erc7683.MAX_DATA], fillerData: Bytes[32]):
    """
    @notice Deliver an order's output from the caller's tokens.
    @param originData The origin data of the order's fill instruction.
    @param fillerData The address to pay on the origin chain, as a 32-byte word.
    """
    assert len(fillerData) == 32, "intents: no payee"
    payee: bytes32 = convert(fillerData, bytes32)
    assert payee != empty(bytes32), "intents: no payee"
    delivery: Delivery = abi_decode(originData, Delivery)
    assert block.timestamp <= convert(delivery.fillDeadline, uint256), "intents: too late to fill"
    # Keepers drop a fill after 40 days. They would take an order that is opened later for unfilled,
    # and slash the winners of its auction, which cannot fill it.
    assert (
        convert(delivery.fillDeadline, uint256) <= block.timestamp + (MAX_LIFETIME + CLOCK_SKEW)
    ), "intents: deadline too far ahead"
    dataHash: bytes32 = keccak256(originData)
    key: bytes32 = keccak256(concat(orderId, dataHash))
    assert self.filled[key] == empty(bytes32), "intents: filled already"
    self.filled[key] = payee
    log Filled(orderId=orderId, dataHash=dataHash, filler=msg.sender, payee=payee)
    token: address = self._address(delivery.outputToken)
    if delivery.vault == empty(bytes32):
        self._pull(token, msg.sender, self._address(delivery.recipient), delivery.outputAmount)
    else:
        vault: address = self._address(delivery.vault)
        self._pull(token, msg.sender, self, delivery.outputAmount)
        assert extcall IERC20(token).approve(
            vault, delivery.outputAmount, default_return_value=True
        ), "intents: token refused"
        extcall IVault(vault).deposit_for(delivery.recipient, token, delivery.outputAmount)


# ------------------------------------------------------------------ internal


@internal
def _open(
    user: address,
    nonce: uint256,
    gasless: bool,
    openDeadline: uint32,
    order: erc7683.OnchainCrossChainOrder,
):
    assert convert(order.fillDeadline, uint256) > block.timestamp, "intents: too late to fill"
    resolved: erc7683.ResolvedCrossChainOrder = self._resolve(
        user, nonce, gasless, openDeadline, order
    )
    data: Order = abi_decode(order.orderData, Order)
    assert data.inputAmount != 0, "intents: nothing to lock"
    minimum: uint256 = self.minimum[data.inputToken]
    assert minimum != 0, "intents: token is not listed"
    assert data.inputAmount >= minimum, "intents: input below the minimum"
    assert (
        convert(order.fillDeadline, uint256) <= block.timestamp + MAX_LIFETIME
    ), "intents: deadline too far ahead"
    self.orders[resolved.orderId] = Locked(
        user=user,
        token=data.inputToken,
        amount=data.inputAmount,
        dataHash=keccak256(resolved.fillInstructions[0].originData),
        destinationChain=data.destinationChain,
        destinationSettler=data.destinationSettler,
        fillDeadline=order.fillDeadline,
    )
    log Open(orderId=resolved.orderId, resolvedOrder=resolved)
    self._pull(data.inputToken, user, self, data.inputAmount)


@internal
@view
def _resolve(
    user: address,
    nonce: uint256,
    gasless: bool,
    openDeadline: uint32,
    order: erc7683.OnchainCrossChainOrder,
) -> erc7683.ResolvedCrossChainOrder:
    assert order.orderDataType == ORDER_TYPE, "intents: wrong order type"
    data: Order = abi_decode(order.orderData, Order)
    orderId: bytes32 = keccak256(
        abi_encode(
            sealing.NETWORK,
            chain.id,
            self,
            user,
            nonce,
            gasless,
            order.fillDeadline,
            keccak256(order.orderData),
        )
    )
    originData: Bytes[erc7683.MAX_DATA] = abi_encode(
        data.outputToken, data.outputAmount, data.recipient, data.vault, order.fillDeadline
    )
    input_token: bytes32 = convert(convert(data.inputToken, uint256), bytes32)
    return erc7683.ResolvedCrossChainOrder(
        user=user,
        originChainId=chain.id,
        openDeadline=openDeadline,
        fillDeadline=order.fillDeadline,
        orderId=orderId,
        maxSpent=[
            erc7683.Output(
                token=data.outputToken,
                amount=data.outputAmount,
                recipient=data.recipient,
                chainId=convert(data.destinationChain, uint256),
            )
        ],
        minReceived=[
            erc7683.Output(
                token=input_token, amount=data.inputAmount, recipient=empty(bytes32), chainId=chain.id
            )
        ],
        fillInstructions=[
            erc7683.FillInstruction(
                destinationChainId=data.destinationChain,
                destinationSettler=data.destinationSettler,
                originData=originData,
            )
        ],
    )


@internal
@view
def _check_gasless(order: erc7683.GaslessCrossChainOrder):
    assert order.originSettler == self, "intents: wrong settler"
    assert order.originChainId == chain.id, "intents: wrong origin chain"


@internal
@view
def _signer(order: erc7683.GaslessCrossChainOrder, signature: Bytes[65]) -> address:
    assert len(signature) == 65, "intents: bad signature"
    struct_hash: bytes32 = keccak256(
        abi_encode(
            GASLESS_TYPE,
            order.originSettler,
            order.user,
            order.nonce,
            order.originChainId,
            order.openDeadline,
            order.fillDeadline,
            order.orderDataType,
            keccak256(order.orderData),
        )
    )
    domain: bytes32 = keccak256(
        abi_encode(
            DOMAIN_TYPE, keccak256("Flowkeeper Intents"), keccak256("1"), chain.id, self
        )
    )
    s: uint256 = convert(slice(signature, 32, 32), uint256)
    assert s <= HALF_N, "intents: bad signature"
    signer: address = ecrecover(
        keccak256(concat(x"1901", domain, struct_hash)),
        convert(slice(signature, 64, 1), uint256),
        convert(slice(signature, 0, 32), uint256),
        s,
    )
    assert signer != empty(address), "intents: bad signature"
    return signer


@internal
def _require_attestation(
    seal: proofs.Seal,
    proof: DynArray[bytes32, proofs.MAX_PROOF],
    locked: Locked,
    eventHash: bytes32,
):
    # The attestation names the destination chain and its settler, where the event happened.
    sealing._require(seal)
    leaf: bytes32 = keccak256(
        keccak256(
            abi_encode(
                ATTESTATION_TYPE,
                sealing.NETWORK,
                seal.epoch,
                locked.destinationChain,
                self._address(locked.destinationSettler),
                eventHash,
            )
        )
    )
    assert proofs._included(leaf, seal.root, proof), "intents: invalid Merkle proof"
    seal_limit._spend(seal, seal_limit._fraction(locked.token, locked.amount))
    log LeafUsed(leaf=leaf)
    proofs._log_use(leaf, seal.epoch)


@internal
def _close(orderId: bytes32, locked: Locked, to: address):
    assert to != empty(address), "intents: bad receiver"
    self.orders[orderId].amount = 0
    log Closed(orderId=orderId, to=to, amount=locked.amount)
    self._pay(locked.token, to, locked.amount)


@internal
def _pay(token: address, to: address, amount: uint256):
    if not self._try_transfer(token, to, amount):
        owed: uint256 = self.owed[to][token] + amount
        self.owed[to][token] = owed
        log Owed(who=to, token=token, amount=owed)


@internal
def _try_transfer(token: address, to: address, amount: uint256) -> bool:
    # The token gets all remaining gas. If the transfer fails for any reason, including too little
    # gas, `_pay` records the amount as owed, and anyone can retry with `collect`.
    success: bool = False
    answer: Bytes[32] = b""
    success, answer = raw_call(
        token,
        abi_encode(to, amount, method_id=method_id("transfer(address,uint256)")),
        max_outsize=32,
        revert_on_failure=False,
    )
    return success and (len(answer) == 0 or convert(answer, uint256) == 1)


@internal
def _pull(token: address, source: address, to: address, amount: uint256):
    before: uint256 = staticcall IERC20(token).balanceOf(to)
    assert extcall IERC20(token).transferFrom(
        source, to, amount, default_return_value=True
    ), "intents: token refused"
    received: uint256 = staticcall IERC20(token).balanceOf(to) - before
    assert source == to or received == amount, "intents: token takes a fee"


@internal
@pure
def _address(word: bytes32) -> address:
    number: uint256 = convert(word, uint256)
    assert number >> 160 == 0, "intents: not an address"
    return convert(number, address)
