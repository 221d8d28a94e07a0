"""The options that `keeper guard` commands share: account, floor, target and daily limit.

The guard repays debt or adds margin below the trigger, and restores the target. Both are health
factors. trigger = max(floor, an automatic level that depends on how long the funds take to arrive).
"""

from typing import Annotated

import typer

from keeper.cli.common.options import AMOUNT, HEALTH

Address = Annotated[str, typer.Argument(help="The owner's address.")]
OneVenue = Annotated[str, typer.Option("--venue", help="The venue, if it is guarded at several.")]
Floor = Annotated[
    str,
    typer.Option(
        metavar=HEALTH,
        help="The minimum for the trigger, the health factor below which the guard acts. The"
        " guard's own level applies if it is higher: usually 1.12, or up to 1.25 for slow bridges.",
    ),
]
Target = Annotated[
    str,
    typer.Option(
        metavar=HEALTH,
        help="The health factor to restore, or auto for 0.10 above the trigger. A correlated pair,"
        " such as wstETH against WETH, gets auto by default, which is 0.02 above its trigger.",
    ),
]
DailyLimit = Annotated[
    str,
    typer.Option(
        "--max",
        metavar=AMOUNT,
        help="Dollars that rescues may use within 24 hours. `auto` is a loan's whole debt. At an"
        " exchange it covers a move of 30 %, and is at least 10,000.",
    ),
]
