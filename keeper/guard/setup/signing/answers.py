"""Answer a wallet's requests with the owner's key or with signatures, and check the chain."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

import trio

from keeper.bridges.port import BridgeCall
from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Receipt
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.reasons import Reason
from keeper.guard.setup.signing.wallet import WalletRequest
from keeper.transactions.calls import BatchCall
from keeper.transactions.sessions.session import Session
from keeper.transactions.sessions.session_sender import WAIT_S, SessionSender
from keeper.web.wallet_queue import poll_interval_s


async def answer_with_key(session: Session, secret: bytes, request: WalletRequest) -> None:
    """Sign or send a request with the owner's key, and wait until its check passes.

    Raises:
        LocalError: it was refused, or was not done in time.
        RemoteFault: the chain cannot be read.
        ValueError: its transaction had no effect.
    """
    call = request.content
    # A node that lagged when the requests were listed may now show an earlier run's payment.
    if isinstance(call, BridgeCall) and call.value and not await open_requests(session, [request]):
        return None
    session.report(request.text)
    if isinstance(call, BridgeCall) and not call.value:
        sender = session.sender(call.chain, secret)
        if sender.is_noted(BatchCall(call.to, call.data)):
            # An interrupted command's transaction may have been mined before this request was
            # built, as an earlier revocation is. It then has no effect, and a new one follows.
            with suppress(ValueError):
                return await _answer(session, secret, request)
    return await _answer(session, secret, request)


async def _answer(session: Session, secret: bytes, request: WalletRequest) -> None:
    mined: tuple[SessionSender, Receipt] | None = None
    if isinstance(call := request.content, BridgeCall):
        sender = replace(session.sender(call.chain, secret), waits_for_fees=False)
        (receipt,) = await sender.send([BatchCall(call.to, call.data, call.value)])
        answer, mined = receipt.transaction, (sender, receipt)
    else:
        from eth_account import Account  # takes half a second to import
        from eth_account.messages import encode_typed_data

        message = encode_typed_data(full_message=dict(call))
        answer = bytes(Account.sign_message(message, secret).signature)
    answered_at = trio.current_time()
    with trio.move_on_after(WAIT_S):
        while not await session.step(partial(request.check, answer)):  # an endpoint may lag
            if mined and await _is_undone(mined[0].chain, mined[1]):
                await _send_again(mined[0], answer, request)
                mined = None
            await trio.sleep(poll_interval_s(answered_at))
        return
    raise ConfigError(
        f"the chain does not show this yet: {request.text}",
        where="--key",
        remedy="repeat the command",
    )


async def still_open(
    session: Session, requests: Sequence[WalletRequest], signatures: Sequence[bytes]
) -> list[WalletRequest]:
    """Return the requests that are neither done nor answered by one of the signatures."""
    left = await open_requests(session, requests)
    unsent = [one.content for one in left if isinstance(one.content, BridgeCall)]
    chains = session.chains(call.chain for call in unsent).values()
    stale = [chain for chain in chains if chain.head_age.stale]
    is_signed = any(not isinstance(one.content, BridgeCall) and one not in left for one in requests)
    # A repeated command has no request for its stored orders, and must not pay their gas again.
    is_signed |= len(unsent) == len(left) and any(call.value for call in unsent)
    if stale and (signatures or is_signed):  # the owner has probably sent these transactions
        for chain in stale:
            await _wait_for_a_current_block(session, chain)
        left = await open_requests(session, left)
    for signature in signatures:
        await _take_signature(session, signature, requests, left)
    return left


async def open_requests(
    session: Session, requests: Sequence[WalletRequest], *, waits: bool = True
) -> list[WalletRequest]:
    """Return the requests that are not done yet, or raise `RemoteFault`."""
    return [
        one for one in requests if not await session.step(partial(one.check, None), waits=waits)
    ]


async def _wait_for_a_current_block(session: Session, chain: EvmChain) -> None:
    """Treat an old newest block as an outage, and warn if it outlasts the command's waits."""

    async def check() -> None:
        await chain.head()
        if chain.head_age.stale:
            raise RemoteFault("endpoints", Reason.MISSING_BLOCK, chain.head_age.stale)

    try:
        await session.step(check, chain=chain.id)
    except RemoteFault as fault:
        session.report(f"warning: {fault.detail}. Send no transaction that you have sent already.")


async def _send_again(sender: SessionSender, transaction: bytes, request: WalletRequest) -> None:
    """Send the same bytes of all this command's transactions that a reorg has undone."""
    with suppress(RemoteFault):
        if await sender.resend_undone(await sender.chain.pending_nonce(sender.signer.address)):
            return
    with suppress(RemoteFault):
        if any(await sender.chain.known([transaction])):
            return  # the node has put it back into its mempool
    raise ConfigError(
        f"a reorg has undone this: {request.text}", where="--key", remedy="repeat the command"
    )


async def _is_undone(chain: EvmChain, receipt: Receipt) -> bool:
    """Return whether another block has replaced a receipt's, and no block has its transaction."""
    with suppress(RemoteFault):
        if (chain.latest.number or 0) >= receipt.block.number:
            (header,) = await chain.by_number([receipt.block.number])
            if header.ref.hash != receipt.block.hash:
                return await chain.receipt(receipt.transaction) is None
    return False


async def _take_signature(
    session: Session,
    signature: bytes,
    requests: Sequence[WalletRequest],
    left: list[WalletRequest],
) -> None:
    """Find the request that a signature answers, and remove it from the open ones."""
    for request in requests:
        with suppress(ValueError):
            check = partial(request.check, signature)
            if not isinstance(request.content, BridgeCall) and await session.step(check):
                left[:] = [other for other in left if other is not request]
                return
    raise ConfigError(
        f"0x{signature.hex():.12}… is not the owner's signature of a printed order",
        where="--signature",
        remedy="give the same options as before, or run the command without --signature and sign"
        " what it prints",
    )
