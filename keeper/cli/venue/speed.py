"""The forecast of `keeper venue add`: auctioned debt, and each speed's reaction and RPC bill."""

from contextlib import suppress
from dataclasses import dataclass, replace

from keeper.chain.evm.client import EvmChain
from keeper.cli.common.output import console, print_table
from keeper.common.formatting import sentence
from keeper.liquidator.auction_share import sample_auctioned_ppm
from keeper.liquidator.dashboard import auction_text
from keeper.liquidator.reaction import EndpointTiming, SpeedChoice, measure_timing
from keeper.liquidator.scores import USD_PER_MILLION_CALLS
from keeper.venues.lending.indexed import IndexedVenue
from keeper.venues.settings import VenueSpec, open_venue


@dataclass(frozen=True, slots=True)
class Forecast:
    """An endpoint's timing. `shares` has `auctioned_ppm` if the venue has a position book."""

    timing: EndpointTiming
    shares: dict[str, int | None]

    def print(self, chosen: SpeedChoice) -> None:
        """Print the auctioned share and the choices."""
        share = self.shares.get("auctioned_ppm", 0)
        if self.shares:
            row = self.timing.choices()[chosen] | self.shares
            source = "" if share is None else "judged by recent borrowers, "
            console().print(sentence(source + auction_text(row)), markup=False)
        _print_choices(self.timing, chosen, auctioned=share != 0)


async def measure_forecast(spec: VenueSpec, chain: EvmChain) -> Forecast:
    """Time a chain's endpoints, and sample a venue's debt.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    timing, shares = await measure_timing(chain), {}
    with suppress(ValueError):  # the liquidator reports a contract that does not match
        venue = await open_venue(spec, chain, keeper=bytes(20))
        if isinstance(venue, IndexedVenue):
            shares["auctioned_ppm"] = await sample_auctioned_ppm(chain, venue, spec.first_block)
    return Forecast(timing, shares)


def _print_choices(timing: EndpointTiming, chosen: SpeedChoice, *, auctioned: bool) -> None:
    """Print the choices, and the effect of a WebSocket endpoint.

    `auctioned` says whether the venue may have auctioned feeds, which then get a column.
    """
    reactions = {"reaction_ms": "reaction"}
    if auctioned:
        reactions = {"reaction_ms": "ordinary feed", "auctioned_reaction_ms": "auctioned feed"}
    rows = [
        (
            f"{name} (chosen)" if name == chosen else name,
            *(f"{row[key]:,} ms" for key in reactions),
            f"${row['usd_a_month']:,}",
            ", ".join(f"{key} = {value}" for key, value in row["settings"].items()) or "defaults",
        )
        for name, row in timing.choices().items()
    ]
    print_table(("--speed", *reactions.values(), "RPC a month", "settings"), rows)
    lag = f" and lag of {timing.lag_s:,.1f} s" if timing.lag_s else ""
    text = (
        f"These reaction times and bills are estimates for blocks of {timing.block_s:g} s, this"
        f" endpoint's round trip of {1_000 * timing.round_trip_s:,.0f} ms{lag},"
        f" and ${USD_PER_MILLION_CALLS:.2f} per million calls."
    )
    if not timing.can_push:
        pushed = replace(timing, can_push=True).estimate({})
        text += (
            " With a wss:// endpoint, the prices of ordinary feeds are pushed: about"
            f" {pushed['reaction_ms']:,} ms for ${pushed['usd_a_month']:,} a month."
        )
    console().print(text, markup=False)
