"""What each venue's desk does, in words: for `keeper status` and the page."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from keeper.node.dashboard.formatting import count, dollars, sentence
from keeper.node.monitoring.alerts import Urgency

BIDS = {
    "told": "would have been sent",
    "won": "won",
    "lost": "lost",
    "reverted": "failed in a block",
    "missed": "came too late",
}


def venue_says(desk: Mapping[str, Any]) -> str:
    """Return what one desk sees, did and earned, and what it lacks."""
    if "people" not in desk:
        return f"not opened yet: {desk['trouble']}"
    return "; ".join(filter(None, _parts(desk)))


def venue_rows(desks: Iterable[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Return the rows of the page's table of venues."""
    return [
        {
            "id": desk["venue"],
            "name": desk["venue"],
            "state": Urgency.SOON if desk["trouble"] else Urgency.FINE,
            "standing": "not read" if desk["trouble"] else "read",
            "says": sentence(venue_says(desk)),
        }
        for desk in desks
    ]


def _parts(desk: Mapping[str, Any]) -> Iterator[str]:
    yield f"{count(desk['people'], 'borrower')} known, {desk['near']} near liquidation"
    yield ", ".join(f"{number} {how}" for how, number in desk["acts"].items())
    if desk["predicted_uusd"] or desk["realised_uusd"]:
        earned, expected = dollars(desk["realised_uusd"]), dollars(desk["predicted_uusd"])
        yield f"{earned} earned of {expected} expected"
    if desk["kept_uusd"]:
        yield f"{dollars(desk['kept_uusd'])} kept unsold"
    yield bids_say(desk)
    yield str(desk["notes"])
    yield str(desk["trouble"])


def bids_say(desk: Mapping[str, Any]) -> str:
    """Return what became of bids for price updates, or nothing where nobody bids."""
    auction = desk.get("auction")
    if auction is None:
        return ""
    ended = [
        f"{auction['bids'][how]} {said}" for how, said in BIDS.items() if how in auction["bids"]
    ]
    heard = f"{count(auction['updates'], 'auctioned price')} heard"
    told = f"{heard}, bids: {', '.join(ended) or 'none yet'}"
    worth = auction["realised_uusd"]
    return told + (f", {dollars(worth)} earned by them" if worth else "")
