"""The options that choose a devnet's chains."""

from collections.abc import Mapping
from typing import Annotated

import typer

from keeper.cli.common.options import duration_option
from keeper.common.errors import ConfigError
from keeper.devnet.nodes.clients import ChainClient
from keeper.devnet.sizing import MAX_FINALITY_S

Client = Annotated[
    ChainClient,
    typer.Option(
        case_sensitive=False,
        help="The chains' node. geth comes from the PATH, or is built once with Go; its devnet"
        " cannot be continued.",
    ),
]
Finality = Annotated[
    int,
    duration_option(
        "The time until a block is final, such as 2m; by default, two blocks.",
        maximum=MAX_FINALITY_S,
    ),
]


def require_anvil(client: ChainClient, needs: Mapping[str, object]) -> None:
    """Raise a `ConfigError` if the client is not anvil, and one of some needs is asked for."""
    asked = [name for name, is_asked in needs.items() if is_asked]
    if asked and client is not ChainClient.ANVIL:
        raise ConfigError(
            f"only anvil supports {' and '.join(asked)}",
            where="--client",
            remedy=f"leave out --client {client}",
        )
