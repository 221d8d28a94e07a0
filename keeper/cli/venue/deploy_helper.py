"""`keeper venue deploy-helper`: create the contract that liquidates and sells at once."""

from pathlib import Path
from typing import Annotated

from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import send
from keeper.cli.common.options import chain_option
from keeper.cli.common.output import Home, JsonFlag, console, print_json, print_sent
from keeper.cli.venue.borrowers import on_chain
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.settings import config, keys
from keeper.transactions.calls import BatchCall
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.accounts import sender_for
from keeper.venues import close_contract
from keeper.venues.loans.search import code_at


@asynchronous
async def deploy_helper(
    chain: Annotated[
        int, chain_option("The chain's name or id. One deployment serves every keeper.")
    ],
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Create the contract `Close` ahead of time, which a live keeper otherwise does by itself."""
    settings = config.load(home.resolve())
    target_chain = ChainId(chain)
    if target_chain not in settings.endpoints:
        raise ConfigError(
            f"this home has no endpoint of chain {chain}",
            where=str(settings.home / "keeper.toml"),
            remedy=f"one of {', '.join(map(str, settings.endpoints))}",
        )
    address = "0x" + close_contract.helper_address().hex()

    async def has_code(contract: bytes) -> bool:
        return bool(await on_chain(settings, target_chain, lambda on: code_at(on, contract)))

    sent: list[str] = []
    if not await has_code(close_contract.helper_address()):
        if not await has_code(close_contract.CREATE2_DEPLOYER):
            raise ConfigError(
                f"chain {chain} lacks the deterministic deployment proxy",
                where="0x" + close_contract.CREATE2_DEPLOYER.hex(),
                remedy="github.com/Arachnid/deterministic-deployment-proxy explains how to"
                " deploy it",
            )
        payer = sender_for(keys.load_from_config(settings), SenderRole.URGENT)  # the operator
        call = close_contract.deploy(target_chain)
        creation = BatchCall(call.to, call.data)
        sent = await send(settings, target_chain, payer, [creation])
    if as_json:
        print_json({"helper": address, "chain": chain, "transactions": sent})
        return
    if sent:
        print_sent(sent, f"created {address} on chain {chain}")
    else:
        console().print(f"{address} is on chain {chain} already; all keepers share it")
