"""Price, open and track cross-chain orders (ERC-7683).

The settler locks the user's input on the origin chain. A filler delivers the output on the
destination chain from its own funds, and then receives the input.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from keeper.chain.evm import codec
from keeper.chain.gas_estimates import CallKind
from keeper.common.abi import word
from keeper.common.errors import ConfigError, UnreachableError
from keeper.common.hashing import keccak
from keeper.common.units import WEI_PRICE_PER_MICRO_USD, ChainId, ceil_div, ppm_ceil, symbol
from keeper.contracts import encode_call, topic
from keeper.contracts.order import OnchainOrder, OrderTerms, resolve
from keeper.contracts.records.events import address
from keeper.settings.network import ChainSpec, Token
from keeper.trader.account.newest import vaults
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.reader import LOG_SPAN
from keeper.trader.connection.session import Connection, ContractCall, hex_of
from keeper.trader.vault.balances import amount_text, paying_calls

FEE_PPM, FEE_UUSD = 2_000, 50_000
"""The default offer, before gas. It is about three times the built-in filler's minimum."""
_CALLS = {
    "monitor": (),
    "withdraw": (CallKind.WITHDRAWAL_REQUEST,),
    "order": (CallKind.APPROVAL, CallKind.OPEN_ORDER),
    "trade": (CallKind.CREDIT_REQUEST, CallKind.TRADE),
    "unwind": (CallKind.TRADE, CallKind.TRADE),  # one round
    "deposit": (CallKind.APPROVAL, CallKind.OPEN_ORDER),  # both lock tokens in a contract
    "lend": (CallKind.CREDIT_REQUEST,),  # each of these requests writes one word and one event
    "leave": (CallKind.CREDIT_REQUEST,),
    "trigger": (CallKind.CREDIT_REQUEST,),
    "exit": (CallKind.WITHDRAWAL_REQUEST,) * 2,  # a payment and the exit's end cost about as much
    "fill": (CallKind.APPROVAL, CallKind.FILL_ORDER) * 3,
}
"""The transactions of each action in a trader's plan. "monitor" only watches the health factor. A
fill counts three times, because the gas price may rise before it.
"""
_NATIVE_MARKETS = (symbol("ETH-USD"), symbol("WETH"))


@dataclass(frozen=True, slots=True)
class OnChainOrder:
    """An order's state at the chains' heads.

    `state` is "not opened", "open", "filled", "refunding" or "refunded". `filler` is the address
    that is paid for the fill.
    """

    state: str
    filler: bytes = b""


def gas_cost(
    connection: Connection, chain: ChainSpec, action: str, prices: dict[bytes, int]
) -> int:
    """Return an action's gas cost in µUSD, valued as ether; 0 if the network has no ether price.

    Gas amounts depend on whether the chain has activated Ethereum's Amsterdam hard fork.
    """
    native_e8 = next((prices[name] for name in _NATIVE_MARKETS if name in prices), 0)
    return ceil_div(_gas_wei(connection, chain.id, action) * native_e8, WEI_PRICE_PER_MICRO_USD)


def lacks_gas(connection: Connection, chain: ChainId, action: str) -> bool:
    """Return whether the owner cannot pay for an action at the present gas price."""
    is_short = connection.gas_balance(chain) <= _gas_wei(connection, chain, action)
    return is_short and not connection.is_contract_wallet(chain)


def _gas_wei(connection: Connection, chain: ChainId, action: str) -> int:
    amsterdam = connection.head(chain).amsterdam
    gas = sum(kind.assumed(amsterdam) for kind in _CALLS[action])
    return gas * connection.request(chain, "eth_gasPrice", decode=codec.quantity)


def default_fee(amount: int, token: Token, price_e8: int, gas_uusd: int) -> int:
    """Return the fee to offer for delivering an amount, in the token's smallest unit.

    The fixed part is converted from µUSD (10**-6 USD) at a price in 10**-8 USD, hence the `+ 2`.
    """
    fixed = ceil_div((FEE_UUSD + gas_uusd) * 10 ** (token.decimals + 2), price_e8)
    return ppm_ceil(amount, FEE_PPM) + fixed


def has_recent_fills(connection: Connection, chain: ChainSpec) -> bool:
    """Return whether any order was filled on a chain in about the last `LOG_SPAN` blocks.

    The range starts 64 blocks later, so that it still fits one query if new blocks arrive.
    """
    first = max(chain.start_block, connection.head(chain.id).number - LOG_SPAN + 64)
    settler = connection.address(chain, "Intents")
    return bool(connection.watch(chain.id, settler, (topic("Intents", "Filled"),), first)())


def make_order(
    connection: Connection,
    offered: tuple[Token, int],
    destination: ChainSpec,
    requested: tuple[Token, int],
    recipient: bytes,
) -> OrderTerms:
    """Return an order to an address (20 bytes) or to a margin account (32 bytes).

    A margin account is credited in the destination's newest vault.
    """
    vault = vaults(connection, destination)[-1] if len(recipient) == 32 else b""
    return OrderTerms(
        input_token=offered[0].address,
        input_amount=offered[1],
        output_token=word(requested[0].address),
        output_amount=requested[1],
        recipient=word(recipient),
        vault=word(vault),
        destination_chain=destination.id,
        destination_settler=word(connection.address(destination, "Intents")),
    )


def next_order_id(
    connection: Connection, origin: ChainSpec, order: OrderTerms, deadline: int
) -> bytes:
    """Return the id that an order gets if it is the owner's next one on its origin."""
    settler = connection.address(origin, "Intents")
    (nonce,) = connection.read(origin.id, settler, "Intents", "nonces", connection.owner)
    opened = OnchainOrder(deadline, order.encode())
    return resolve(
        connection.spec.id, origin.id, settler, user=connection.owner, nonce=nonce, order=opened
    ).order_id


def open_call(settler: bytes, order: OnchainOrder) -> ContractCall:
    """Return the call that opens an order."""
    struct = (order.fill_deadline, order.order_data_type, order.order_data)
    return ContractCall(settler, encode_call("Intents", "open", struct))


def open_order(
    connection: Connection, origin: ChainSpec, order: OrderTerms, deadline: int
) -> tuple[bytes, str]:
    """Lock an order's input, and return the order's id and the transaction's hash."""
    token = connection.token(origin, "0x" + order.input_token.hex())
    settler, opened = connection.address(origin, "Intents"), OnchainOrder(deadline, order.encode())
    calls = paying_calls(connection, origin, token, order.input_amount, open_call(settler, opened))
    description = f"lock {amount_text(order.input_amount, token)} in an order"
    receipt = connection.send(origin.id, calls, description)
    return receipt.log(topic("Intents", "Open")).topics[1], receipt.transaction


def order_status(connection: Connection, origin: ChainSpec, order_id: bytes) -> OnChainOrder:
    """Read an order's state from its origin and its destination."""
    settler = connection.address(origin, "Intents")
    row = connection.read(origin.id, settler, "Intents", "orders", order_id)[0]
    user, _, locked, data_hash, chain, destination_settler, deadline = row
    if not int(user, 16):
        return OnChainOrder("not opened")
    destination = connection.chain(chain).id
    # Read the time first: if the deadline had passed, no fill can follow the read below.
    late = connection.head(destination).timestamp > deadline
    (payee,) = connection.read(
        destination, address(destination_settler), "Intents", "filled", keccak(order_id + data_hash)
    )
    if any(payee):
        return OnChainOrder("filled", address(payee))
    return OnChainOrder("refunded" if not locked else "refunding" if late else "open")


def locked_orders(
    connection: Connection, prefix: str, known: Sequence[bytes] = (), user: bytes = b""
) -> list[tuple[ChainSpec, bytes]]:
    """Return the origin and id of each order that is locked, or whose refund was interrupted.

    It looks at the `known` ids. Without any, it searches the logs for the ids with a prefix in
    hex, and only for those of `user` if one is given. A chain that cannot be read is skipped.

    Raises:
        ConfigError, UnreachableError: no order was found, and a chain was skipped.
    """
    found, faults = [], []
    for chain in connection.chains:
        if (settler := chain.contract("Intents")) is None:
            continue
        try:
            if not known:
                connection.progress(f"chain {chain.id}: searching the logs for orders")
            logs = connection.watch(
                chain.id, settler, (topic("Intents", "Open"),), chain.start_block
            )
            for order_id in known or [
                log.topics[1]
                for log in logs()
                if log.topics[1].hex().startswith(prefix) and user in log.data
            ]:
                (row,) = connection.read(chain.id, settler, "Intents", "orders", order_id)
                owner, _, amount, *_ = row
                is_open = amount or connection.resumes(chain.id, [_escape_call(settler, order_id)])
                if is_open and user in (b"", bytes.fromhex(owner[2:])):
                    found.append((chain, order_id))
        except (ConfigError, UnreachableError) as error:
            faults.append(error)
            connection.progress(f"warning: chain {chain.id} was skipped: {error.what}")
    if faults and not found:
        raise faults[0]
    return found


def _escape_call(settler: bytes, order_id: bytes) -> ContractCall:
    return ContractCall(settler, encode_call("Intents", "escape", order_id))


def escape(connection: Connection, origin: ChainSpec, order_id: bytes) -> list[str]:
    """Refund an order's input to its user, and return the transaction's hash."""
    call = _escape_call(connection.address(origin, "Intents"), order_id)
    return connection.transact(origin.id, [call], f"refund order {hex_of(order_id)}")


def escape_all(connection: Connection) -> list[str]:
    """Refund every order of the owner that its contract allows.

    Raises:
        RefusedError: none was refunded.
    """
    sent, cause = list[str](), RefusedError("the owner has no open order")
    for origin, order_id in locked_orders(connection, "", user=connection.owner):
        try:
            sent += escape(connection, origin, order_id)
        except RefusedError as error:
            cause = error
            connection.progress(f"warning: order {hex_of(order_id)} was not refunded: {error}")
    if not sent:
        raise cause
    return sent
