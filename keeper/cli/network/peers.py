"""`keeper network peers`: each peer's role, latency, score and dropped messages.

A "relayed" peer is not connected directly, but is reached through another peer.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import typer

from keeper.cli.common.keeper_api import ask_keeper
from keeper.cli.common.output import Home, JsonFlag, print_json, print_table
from keeper.common.reasons import TEXTS, Reason
from keeper.settings import config

app = typer.Typer()

COLUMNS = ("peer", "role", "link", "round trip", "lateness", "score", "dropped")


def peer_rows(peers: Sequence[Mapping[str, Any]]) -> list[tuple[str, ...]]:
    """Return the table's cells, ordered by role and then with connected peers first."""
    order = {"committee": 0, "bonded": 1, "follower": 2}
    ranked = sorted(peers, key=lambda p: (order.get(p["role"], 3), not p["connected"], p["peer"]))
    return [
        (
            peer["peer"],
            peer["role"],
            _link(peer),
            _milliseconds(peer.get("round_trip_ms")),
            _milliseconds(peer.get("lateness_ms")),
            f"{peer['score']:.1f}",
            _dropped(peer["drops"]),
        )
        for peer in ranked
    ]


def _link(peer: Mapping[str, Any]) -> str:
    """Return the state of the connection, or the restriction that its penalty score caused."""
    if peer["standing"] != "good":
        return str(peer["standing"])
    return "up" if peer["connected"] else "relayed" if peer.get("relayed") else "down"


def _milliseconds(value: float | None) -> str:
    return "-" if value is None else f"{value:.1f} ms"


def _dropped(drops: Mapping[str, int]) -> str:
    top_drops = sorted(drops.items(), key=lambda item: (-item[1], item[0]))
    return ", ".join(f"{TEXTS[Reason(reason)][0]} {count}" for reason, count in top_drops) or "-"


@app.command()
def peers(home: Home = Path(), as_json: JsonFlag = False) -> None:
    """Show each peer's role, connection, latency, penalty score and dropped messages.

    Lateness is the time by which a peer's votes arrive after the first vote.
    """
    settings = config.load(home.resolve())
    peer_statuses = ask_keeper(settings)["peers"]
    if as_json:
        print_json(peer_statuses)
        return
    print_table(COLUMNS, peer_rows(peer_statuses))
