"""`keeper guard order` and `deploy-helper`: unwind orders and the guard's helper contracts."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated

import typer
from eth_utils.address import to_checksum_address

from keeper.cli.common.onchain import send
from keeper.cli.common.output import (
    Home,
    address_of,
    console,
    print_json,
    print_rows,
)
from keeper.cli.guard.context import GuardContext
from keeper.cli.guard.options import number_of
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.guard.rescue import GuardedAccount
from keeper.guard.store import GuardStore
from keeper.guard.unwind_order import (
    SignedOrder,
    UnwindOrder,
    helper_data,
    helper_of,
    order_data,
    permit_data,
)
from keeper.settings import keys
from keeper.transactions.accounts import sender_of_lane
from keeper.transactions.request import SenderRole
from keeper.venues.close_contract import DEPLOYER

Account = Annotated[str, typer.Argument(help="Address that borrows.")]
VenueName = Annotated[
    str,
    typer.Option(
        "--venue",
        help="Where it borrows: a section of [venues] or KIND@PLACE, at Morpho with /MARKET.",
    ),
]

OneVenue = Annotated[str, typer.Option("--venue", help="Where, if it is guarded at several.")]
DEPLOY_GAS = 2_500_000
DAYS = 30


@contextmanager
def _ward(
    desk: GuardContext, address: str, venue: str
) -> Iterator[tuple[GuardStore, GuardedAccount]]:
    """Yield an account under guard.

    Raises:
        ConfigError: it is not, or it is at several venues.
    """
    owner, venue = address_of(address, "ADDRESS"), desk.section(venue)
    with desk.book() as book:
        found = [ward for ward in book.wards() if ward.owner == owner and venue in ("", ward.venue)]
        if len(found) != 1:
            said = "is not under guard" if not found else "is under guard at several venues"
            raise ConfigError(
                f"{to_checksum_address(owner)} {said}",
                where=str(desk.settings.home / "guard.db"),
                remedy="`keeper guard list` shows who is; --venue names one",
            )
        yield book, found[0]


def order(
    address: Account,
    collateral: Annotated[str, typer.Option(help="Symbol of what may be sold.")],
    debt: Annotated[str, typer.Option(help="Symbol of what it repays.")],
    venue: OneVenue = "",
    below: Annotated[str, typer.Option(help="Health below which it may be sold.")] = "1.05",
    above: Annotated[str, typer.Option(help="Health that selling must not exceed.")] = "1.2",
    slip: Annotated[
        str, typer.Option(help="Most percent it may cost over the venue's price.")
    ] = "1",
    days: Annotated[int, typer.Option(min=1, max=3650, help="How long the order stands.")] = DAYS,
    until: Annotated[
        int, typer.Option(help="Unix seconds of an order that was printed before.")
    ] = 0,
    signature: Annotated[str, typer.Option(help="The wallet's signature of the order.")] = "",
    permit: Annotated[str, typer.Option(help="Its signature of the permit.")] = "",
    home: Home = Path(),
) -> None:
    """Let an owner order that his own collateral is sold at the last, by signatures alone.

    Without signatures it prints what his wallet is to sign (eth_signTypedData_v4); the same command
    with the printed --until and both signatures takes the order in.
    """
    desk = GuardContext(home)
    with _ward(desk, address, venue) as (_, ward):
        pass
    facts = desk.signing(ward, collateral, debt)
    made = UnwindOrder(
        ward.owner, facts.collateral, facts.debt, number_of(below, "--below", "1.001", "2"),
        number_of(above, "--above", "1.01", "20"), number_of(slip, "--slip", "0", "10") // 10_000,
        until or int(time.time()) + days * 86_400,
    )  # fmt: skip
    typed = order_data(made, facts.helper, facts.chain)
    allowance = permit_data(
        made, facts.helper, facts.chain, facts.share, facts.share_name, facts.nonce
    )
    if not signature:
        print_json({"until": made.until, "order": typed, "permit": allowance})
        return
    signed = SignedOrder(
        made, _hex(signature, "--signature"), facts.helper, facts.share, _hex(permit, "--permit")
    )
    fault = facts.fault(signed, typed, allowance)
    if fault:
        raise ConfigError(
            fault, where="--signature, --permit", remedy="sign what was printed again"
        )
    with desk.book() as book:
        book.take_order(ward, signed)
    console().print(
        "the order stands until " + datetime.fromtimestamp(made.until, UTC).isoformat(" ")
    )


def _hex(text: str, where: str) -> bytes:
    try:
        return bytes.fromhex(text.strip().removeprefix("0x"))
    except ValueError as error:
        raise ConfigError("a signature is hex", where=where) from error


def deploy_helper(venue: VenueName, home: Home = Path()) -> None:
    """Deploy `Unwind` for a venue's pool, once for everybody; this keeper pays the gas."""
    desk = GuardContext(home)
    section = desk.section(venue)
    row, pool = desk.venue(section), desk.pool(section)
    payer = sender_of_lane(keys.of(desk.settings), SenderRole.URGENT)
    from keeper.transactions.batch_sender import BatchCall

    sent = send(
        desk.settings, ChainId(int(row["chain"])), payer,
        [BatchCall(DEPLOYER, helper_data(pool), gas=DEPLOY_GAS)],
    )  # fmt: skip
    print_rows(
        "Unwind is deployed",
        [("address", to_checksum_address(helper_of(pool))), ("transaction", sent[0])],
    )
