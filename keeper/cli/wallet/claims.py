"""Show and collect what a network's keeper owns outside its wallets."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from keeper.bridges import known
from keeper.bridges.quotes import amount_text
from keeper.cli.common.amounts import parse_units
from keeper.cli.common.onchain import print_progress, session_of
from keeper.cli.common.output import console
from keeper.common.abi import calldata
from keeper.common.errors import ConfigError, FlowkeeperError
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.network.claims import ClaimKind, KeeperClaim
from keeper.node.wallet_token import NATIVE
from keeper.settings.config import Config
from keeper.settings.keys import Keys
from keeper.standalone.holdings import ROLE_BY_ACCOUNT_NAME, AccountBalances
from keeper.transactions.calls import BatchCall
from keeper.transactions.signing.accounts import account_of, sender_for

if TYPE_CHECKING:
    from keeper.network.margin_withdrawal import MarginWithdrawal

MARGIN = "margin"
"""The margin account's name in `--account`."""


async def claims_of(
    settings: Config, accounts: Mapping[str, bytes]
) -> tuple[list[KeeperClaim], dict[ChainId, str]]:
    """Return a home's claims, and why a chain could not be read."""
    if settings.standalone:
        return [], {}
    from keeper.network.claim_reader import read_claims  # loads the network's rules

    return await read_claims(session_of(settings), settings, accounts)


def claim_json(claim: KeeperClaim) -> dict[str, Any]:
    """Return a claim for `--json`."""
    return {
        "kind": claim.kind.value,
        "symbol": claim.token.symbol,
        "decimals": claim.token.decimals,
        "units": claim.units,
        "requested_units": claim.request.units if claim.request else 0,
        "remedy": claim.remedy,
    }


def print_claims(heading: str, claims: Sequence[KeeperClaim], *, err: bool = False) -> None:
    """Print each claim with the way to collect it."""
    out = console(err=err)
    if claims:
        out.print(heading, style="bold")
    for claim in claims:
        amount = f": {amount_text(claim.units, claim.token.decimals)} {claim.token.symbol}"
        name = f"{claim.account} account" if claim.kind is ClaimKind.WALLET else claim.kind
        place = f"{name.replace('_', ' ')} on {known.chain_name(claim.chain)}"
        out.print(f"  {place}{amount if claim.units else ''}", markup=False, soft_wrap=True)
        if claim.remedy:
            out.print(f"    {claim.remedy}", markup=False, soft_wrap=True)


def wallet_items(holdings: Sequence[AccountBalances]) -> list[KeeperClaim]:
    """Return the wallets' balances, to be listed beside the claims."""
    return [
        KeeperClaim(ClaimKind.WALLET, holding.name, holding.chain, token, units, "")
        for holding in holdings
        for token, units in (*holding.tokens, (NATIVE, holding.native))
        if units
    ]


def collectable(
    claims: Sequence[KeeperClaim], recipient: bytes, *, wait: bool = False
) -> list[KeeperClaim]:
    """Return the claims to collect now. One with an open request counts only for a `wait`."""
    has_positions = any(claim.kind is ClaimKind.POSITIONS for claim in claims)
    return [
        claim
        for claim in claims
        if claim.contract
        if wait or not (claim.request and claim.request.recipient == recipient)
        if not (has_positions and claim.kind is ClaimKind.MARGIN)
    ]


def margin_balances(claims: Sequence[KeeperClaim], token: str, amount: str) -> list[KeeperClaim]:
    """Return the margin balances that `--token` and `--amount` select.

    Raises:
        ConfigError: an amount does not fit exactly one balance.
    """
    balances = [
        claim
        for claim in claims
        if claim.kind is ClaimKind.MARGIN
        and token.strip().lower()
        in ("", claim.token.symbol.lower(), f"0x{claim.token.address.hex()}")
    ]
    if amount.strip().lower() == "all":
        return balances
    if len(balances) != 1:
        raise ConfigError(
            "an amount needs exactly one balance that is not requested yet",
            where="--amount",
            remedy="select it with --token and --chain; see `keeper wallet balances`",
        )
    (balance,) = balances
    units = parse_units(amount, balance.token.decimals, "--amount")
    if units > balance.units:
        held = f"{amount_text(balance.units, balance.token.decimals)} {balance.token.symbol}"
        remedy = "leave the option out to withdraw all of it"
        raise ConfigError(f"the balance is only {held}", where="--amount", remedy=remedy)
    return [replace(balance, units=units)]


def claim_row(claim: KeeperClaim) -> dict[str, Any]:
    """Return a claim as a row of the withdrawals."""
    return {
        "account": MARGIN if claim.kind is ClaimKind.MARGIN else claim.account,
        "chain": claim.chain,
        "amount": amount_text(claim.units, claim.token.decimals),
        "token": claim.token.symbol,
    }


async def collect(
    settings: Config, keys: Keys, claim: KeeperClaim, recipient: bytes
) -> dict[str, Any]:
    """Send rewards or a refused payment to the recipient, and return its row with the outcome."""
    role, token = ROLE_BY_ACCOUNT_NAME[claim.account], claim.token.address
    if claim.kind is ClaimKind.REPORTS:
        calls = [BatchCall(claim.contract, encode_call("Bonds", "claim", recipient))]
    else:
        data = encode_call("Intents", "collect", account_of(keys, role), token)
        transfer = calldata("transfer(address,uint256)", recipient, claim.units)
        calls = [BatchCall(claim.contract, data), BatchCall(token, transfer)]
    try:
        *_, receipt = await session_of(settings).send(claim.chain, sender_for(keys, role), calls)
    except FlowkeeperError as error:
        return claim_row(replace(claim, units=0)) | {"transaction": "", "error": str(error)}
    return claim_row(claim) | {"transaction": f"0x{receipt.transaction.hex()}", "error": ""}


async def plan_margins(
    settings: Config,
    keys: Keys,
    claims: Sequence[KeeperClaim],
    recipient: bytes,
    *,
    is_exact: bool,
    wait: bool,
) -> list[MarginWithdrawal]:
    """Return the planned withdrawal of each margin balance."""
    if not claims:
        return []
    from keeper.network.margin_withdrawal import MarginWithdrawal  # loads the network's rules

    session, turn, withdrawals = session_of(settings), trio.Lock(), []

    async def send(claim: KeeperClaim, call: BatchCall) -> bytes:
        sender = sender_for(keys, ROLE_BY_ACCOUNT_NAME[claim.account])
        async with turn:  # the balances share one account's nonce
            (receipt,) = await session.send(claim.chain, sender, [call])
        return receipt.transaction

    for claim in claims:
        owner = account_of(keys, ROLE_BY_ACCOUNT_NAME[claim.account])
        one = MarginWithdrawal(
            settings, claim, owner, recipient, partial(send, claim), print_progress
        )
        await one.plan(is_exact=is_exact, wait=wait)
        withdrawals.append(one)
    return withdrawals


async def request_margins(
    withdrawals: Sequence[MarginWithdrawal], *, wait: bool
) -> list[dict[str, Any]]:
    """Request what is due of each withdrawal, or with `wait` all parts, and return their rows."""
    rows: list[list[dict[str, Any]]] = [[] for _ in withdrawals]

    async def request(at: int) -> None:
        for part in await withdrawals[at].run(wait=wait):
            rows[at].append(
                claim_row(part.claim) | {"transaction": part.transaction, "error": part.error}
            )

    async with trio.open_nursery() as nursery:
        for at in range(len(withdrawals)):
            nursery.start_soon(request, at)
    return [row for own in rows for row in own]
