"""`keeper audit evidence`: proof of equivocation, which is two conflicting votes of one member.

The evidence requires no trust in this node: the contract recovers the signer from both votes. It
then slashes that member, and pays the reporter.
"""

from contextlib import closing
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import send
from keeper.cli.common.output import Home, JsonFlag, print_json, print_table, print_value
from keeper.common.errors import ConfigError
from keeper.common.hex_input import read_bytes
from keeper.common.storage.files import parse_json, read_text
from keeper.common.storage.store import Store
from keeper.contracts import encode_call
from keeper.settings import config, keys, network
from keeper.transactions.calls import BatchCall
from p2p.consensus.journal import Journal
from p2p.consensus.signing import Ecdsa, recover, vote_hash
from p2p.consensus.voting import Evidence, slash_arguments, verify_evidence
from p2p.consensus.wal import StoreLog
from p2p.types import Committee, Kind, Vote

app = typer.Typer(no_args_is_help=True, help="Show, verify and submit evidence of equivocation.")

Number = Annotated[int, typer.Argument(help="Number of the pair, as `list` shows it.")]


def open_database(home: Path) -> closing[Store]:
    """Return a keeper's database for reading, or raise `ConfigError` if it has none."""
    path = config.load(home.resolve()).store_file
    if not path.exists():
        raise ConfigError("this home has no database yet", where=str(path), remedy="keeper run")
    return closing(Store(path, read_only=True))


def _open(home: Path) -> tuple[tuple[Evidence, ...], dict[bytes, Committee]]:
    with open_database(home) as store:
        committees = Journal(store).committees()
        return StoreLog(store).evidence(), {committee.config: committee for committee in committees}


def _pick(pairs: tuple[Evidence, ...], number: int) -> Evidence:
    if not 1 <= number <= len(pairs):
        raise ConfigError(
            f"there is no pair {number}; this keeper has stored {len(pairs)}",
            remedy="keeper audit evidence list",
        )
    return pairs[number - 1]


def to_json(pair: Evidence) -> dict[str, Any]:
    """Return evidence as JSON values; `from_json` reads it back."""
    votes = [
        {
            "kind": vote.kind.name.lower(),
            "digest": "0x" + vote.digest.hex(),
            "signature": "0x" + vote.signature.hex(),
        }
        for vote in (pair.first, pair.second)
    ]
    return {
        "epoch": pair.first.epoch,
        "config": "0x" + pair.config.hex(),
        "view": pair.view,
        "member": pair.culprit,
        "votes": votes,
    }


def from_json(value: Any, where: str) -> Evidence:
    """Parse the evidence in a file.

    Raises:
        ConfigError: the content is not evidence.
    """
    try:
        epoch, view, member = (int(value[name]) for name in ("epoch", "view", "member"))
        first, second = (
            Vote(
                epoch, Kind[vote["kind"].upper()], view, read_bytes(vote["digest"], 32), member,
                read_bytes(vote["signature"], 64),
            )
            for vote in value["votes"]
        )  # fmt: skip
        return Evidence(read_bytes(value["config"], 32), first, second)
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        raise ConfigError(
            f"invalid evidence: {error}",
            where=where,
            remedy="give one of the objects that `keeper audit evidence list --json` prints",
        ) from error


def _verified_committee(pair: Evidence, committees: dict[bytes, Committee]) -> Committee | None:
    committee = committees.get(pair.config)
    if committee is None or not verify_evidence(committee, Ecdsa(), pair):
        return None
    return committee


@app.command("list")
def list_pairs(home: Home = Path(), as_json: JsonFlag = False) -> None:
    """List the stored pairs of conflicting votes, oldest first."""
    pairs, _ = _open(home)
    if as_json:
        print_json([to_json(pair) for pair in pairs])
        return
    print_table(
        ("pair", "epoch", "view", "member", "first vote", "second vote"),
        (
            (
                number,
                pair.first.epoch,
                pair.view,
                pair.culprit,
                f"{pair.first.kind.name.lower()} {pair.first.digest.hex()[:8]}",
                f"{pair.second.kind.name.lower()} {pair.second.digest.hex()[:8]}",
            )
            for number, pair in enumerate(pairs, 1)
        ),
        title="Evidence" if pairs else "No equivocation was recorded.",
    )


@app.command()
def verify(
    number: Annotated[int, typer.Argument(help="Number of the pair; omit it with --file.")] = 0,
    file: Annotated[Path | None, typer.Option(help="Read the pair from this JSON file.")] = None,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Verify that the member signed both votes and that they conflict; exit with 1 if not."""
    pairs, committees = _open(home)
    if file is not None:
        try:
            pair = from_json(parse_json(read_text(file)), str(file))
        except (OSError, ValueError) as error:
            raise ConfigError(f"cannot read evidence: {error}", where=str(file)) from error
    else:
        pair = _pick(pairs, number)
    committee = _verified_committee(pair, committees)
    rows = {
        "holds": committee is not None,
        "epoch": pair.first.epoch,
        "view": pair.view,
        "member": pair.culprit,
        "address": "0x" + committee.members[pair.culprit].address.hex() if committee else "",
        "first": f"{pair.first.kind.name.lower()} 0x{pair.first.digest.hex()}",
        "second": f"{pair.second.kind.name.lower()} 0x{pair.second.digest.hex()}",
    }
    print_value("Evidence", rows, as_json=as_json)
    if committee is None:
        raise typer.Exit(1)


def slash_call(pair: Evidence) -> bytes:
    """Return the call data of the Bonds contract's `slash_conflict`."""
    return encode_call("Bonds", "slash_conflict", *slash_arguments(pair))


@app.command()
@asynchronous
async def submit(number: Number, home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Submit two conflicting votes to the hub, which slashes their signer.

    The pair is verified locally first, so that no gas is wasted.
    """
    pairs, committees = _open(home)
    pair = _pick(pairs, number)
    committee = _verified_committee(pair, committees)
    if committee is None:
        raise ConfigError(
            f"pair {number} is not valid for any committee that this keeper knows",
            remedy="keeper audit evidence verify",
        )
    vote = pair.first
    culprit = recover(vote_hash(committee, vote.kind, vote.view, vote.digest), vote.signature)
    settings = config.load(home.resolve())
    spec = network.load(settings.network_file)
    contract = spec.chain(spec.hub).contract("Bonds")
    if contract is None:
        raise ConfigError("the hub has no Bonds contract", where=str(settings.network_file))
    own_keys = keys.load(settings.keys, settings.password())

    call = BatchCall(contract, slash_call(pair), value=0)
    (sent,) = await send(settings, spec.hub, own_keys.operator, [call])
    rows = {"slashed": "0x" + (culprit or b"").hex(), "transaction": sent}
    print_value("Evidence", rows, as_json=as_json)
