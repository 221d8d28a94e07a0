"""What `/status` says, as people read it: a sentence for each venue, position and chain.

/status (names, numbers, µUSD) ─▶ rows(value) ─▶ `keeper status`
"""

from collections.abc import Iterator, Mapping
from typing import Any

from keeper.node.dashboard.formatting import chain_name, count, dollars, sentence
from keeper.node.dashboard.venues import venue_says
from keeper.settings.config import rungs_text

PRICE = 100
"""10**-8 USD in a µUSD."""
Row = tuple[str, object]


def rows(value: Mapping[str, Any]) -> Iterator[Row]:
    """Yield a name and what to say of it; what is empty is left out."""
    for name, item in value.items():
        match name:
            case "desks":
                yield from ((f"venue {one['venue']}", sentence(venue_says(one))) for one in item)
            case "policies":
                yield "policies", rungs_text(item)
            case "guards":
                yield from ((f"guards {one['account']}", guarded(one)) for one in item)
            case "chains":
                yield from ((chain_name(int(chain)), followed(one)) for chain, one in item.items())
            case "lanes":
                yield from ((f"{lane} account", address) for lane, address in item.items())
            case "peers" if item:
                linked = sum(one["connected"] or one.get("relayed", False) for one in item)
                yield "peers", f"{linked} of {count(len(item), 'peer')} linked; see `keeper peers`"
            case "prices":
                said = (f"{market} {dollars(price // PRICE)}" for market, price in item.items())
                yield "prices", ", ".join(said)
            case "waits":
                pass  # the notes of the health report show them
            case "reachability":
                yield from [("dial-back", item["text"])] if item["state"] != "unknown" else []
            case "equity_uusd":
                yield "equity", dollars(item)
            case _ if item not in (None, "", [], {}):
                yield name.replace("_", " "), item


def guarded(one: Mapping[str, Any]) -> str:
    """Return how a guarded position stands, and what is done or would be."""
    stands = "not read yet" if one["health"] is None else f"health {one['health']}"
    return f"{one['venue']}: {stands}. " + " ".join(
        sentence(said) for said in (*one["open"], one["says"], one["trouble"]) if said
    )


def followed(one: Mapping[str, Any]) -> str:
    """Return how far a chain is read."""
    if one["trouble"]:
        return sentence(one["trouble"])
    final = "no final block yet" if one["final"] is None else f"final up to block {one['final']:,}"
    calls = one.get("calls_a_day")
    return f"Read, {final}" + (f"; {calls:,.0f} calls a day." if calls else ".")
