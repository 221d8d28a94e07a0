"""`keeper audit challenge`: stop a large decision whose snapshot cites a false block.

The vault, the contract that holds deposits, delays large payouts so that they can be challenged.
The command finds the decision's view in this keeper's archive, compares the snapshot's block hash
with the endpoint's, and submits the header, decisions and seal to the vault.

Any account may challenge; the key only pays for gas. Without a key, the command only prints the
comparison.
"""

from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import read_secret, send, session_of
from keeper.cli.common.output import Home, JsonFlag, print_value
from keeper.common.errors import ConfigError
from keeper.common.hex_input import read_bytes
from keeper.flows.certified_state import open_archive
from keeper.settings import config
from keeper.snapshot.clearing.challenge import challenge_call
from keeper.snapshot.decisions import CutBlock
from keeper.snapshot.seals import seal_tuple
from keeper.snapshot.types import decision_leaves
from keeper.transactions.calls import BatchCall

app = typer.Typer()


async def _block_hash(settings: config.Config, ref: CutBlock) -> bytes:
    """Return the endpoint's hash of a block, or empty bytes if it does not have the block."""
    rpc = session_of(settings).rpc(ref.chain)
    block = await rpc.call("eth_getBlockByNumber", [hex(ref.number), False])
    return bytes.fromhex(block["hash"][2:]) if block else b""


@app.command()
@asynchronous
async def challenge(
    leaf: Annotated[
        str, typer.Argument(help="The delayed decision's Merkle leaf, 32 bytes in hex.")
    ],
    home: Home = Path(),
    key: Annotated[Path | None, typer.Option(help="File with the key that pays for gas.")] = None,
    as_json: JsonFlag = False,
) -> None:
    """Stop a large decision during its delay, by proving that its snapshot cites a false block.

    `keeper trade account trace` lists the leaves of an account's decisions. The contract verifies
    the challenge: if the snapshot is correct, the transaction reverts and still costs gas.
    """
    try:
        raw = read_bytes(leaf, 32)
    except ValueError as error:
        raise ConfigError(str(error), where="LEAF", remedy="keeper trade account trace") from None
    settings, spec, archive = open_archive(home)
    archived = archive.find_leaf(raw, from_view=0)
    decided = archived.decisions if archived is not None else ()
    decision = next((decision for decision in decided if decision.leaf == raw), None)
    if archived is None or decision is None:
        raise ConfigError(
            "no sealed view in this home has this decision",
            where=leaf,
            remedy="keeper trade account trace",
        )
    refs = [ref for ref in archived.header.cut if ref.chain == decision.chain]
    if decision.kind not in ("Release", "Transfer") or not refs:
        raise ConfigError(f"a {decision.kind} cannot be challenged", where=leaf)
    actual_hash = await _block_hash(settings, refs[0])
    value: dict[str, Any] = {
        "kind": decision.kind,
        "chain": decision.chain,
        "view": archived.header.view,
        "block": refs[0].number,
        "snapshot_says": refs[0].hash,
        "chain_says": actual_hash,
        "contradicted": actual_hash != refs[0].hash,
    }
    if key is not None:
        call = challenge_call(
            decision.chain,
            decision.contract,
            archived.header,
            decision_leaves(spec.id, archived.header, archived.decisions),
            seal_tuple(archived),
            raw,
        )
        batch_call = BatchCall(call.to, call.data)
        value["transaction"] = (await send(settings, call.chain, read_secret(key), [batch_call]))[0]
    print_value("Challenge", value, as_json=as_json)
