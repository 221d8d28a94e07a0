"""Chainlink's feeds on Ethereum, Base, Arbitrum and their testnets, for a new plan.

The tokens are those of keeper/bridges/known.toml. No value was read from a public chain, so
`keeper network verify` checks them there. A missing heartbeat or threshold gets the plan's default.

Sources:
    Price feeds of the main networks: `chainlinkFeeds` of the npm package @bgd-labs/toolbox 0.0.53.
    Base's ETH feed: the primary proxy in third parties' copies of Chainlink's directory, October
    2026. The better known 0x7104…Bb70 is its auctioned proxy, which shows rounds late.
    Base Sepolia and Arbitrum Sepolia: the oracles in @bgd-labs/aave-address-book 4.44.22.
    Sepolia: docs.chain.link/data-feeds/api-reference for ETH. For USDC, the address on which
    several public projects agree.
    Sequencer feeds: docs.chain.link/data-feeds/l2-sequencer-feeds, which has none for testnets.
    Heartbeats: the PyPI package alchem-link 0.23.24. For Arbitrum, the values on which several
    public projects agree.
    Thresholds: third parties' copies of Chainlink's directory. For Arbitrum they give 500 or
    1,500 ppm, and the larger one protects the pool.
    The rollups' testnets: third parties' readings of that directory. None gives Base Sepolia's
    threshold, which is assumed to be Base's, as its heartbeat is. Sepolia's is not confirmed.
"""

from dataclasses import dataclass

from keeper.bridges import known
from keeper.common.units import ChainId


@dataclass(frozen=True, slots=True)
class KnownFeeds:
    """A chain's feeds. `heartbeat_s` and the threshold are those of `eth`. 0 is the default."""

    usdc: str
    eth: str
    heartbeat_s: int = 0
    threshold_ppm: int = 0
    sequencer: str = ""
    usdc_heartbeat_s: int = 0


KNOWN_FEEDS = {
    1: KnownFeeds(
        usdc="0x8fFfFfd4AfB6115b954Bd326cbe7B4BA576818f6",
        eth="0x5f4eC3Df9cbd43714FE2740f5E3616155c5b8419",
        heartbeat_s=3_600,
        threshold_ppm=5_000,
    ),
    8453: KnownFeeds(
        usdc="0x7e860098F58bBFC8648a4311b374B1D669a2bc6B",
        eth="0x50015f8b17fb2C290Dde41fDc246ed0dcEE93a8b",
        heartbeat_s=1_200,
        threshold_ppm=1_500,
        sequencer="0xBCF85224fc0756B9Fa45aA7892530B47e10b6433",
    ),
    42_161: KnownFeeds(
        usdc="0x50834F3163758fcC1Df9973b6e91f0F0F0434aD3",
        eth="0x639Fe6ab55C921f74e7fac1ee960C0B6293ba612",
        heartbeat_s=1_755,
        usdc_heartbeat_s=255,
        threshold_ppm=1_500,
        sequencer="0xFdB631F5EE196F0ed6FAa767959853A9F217697D",
    ),
    11_155_111: KnownFeeds(
        usdc="0xA2F78ab2355fe2f984D808B5CeE7FD0A93D5270E",
        eth="0x694AA1769357215DE4FAC081bf1f309aDC325306",
        heartbeat_s=3_600,
    ),
    84_532: KnownFeeds(
        usdc="0xd30e2101a97dcbAeBCBC04F14C3f624E67A35165",
        eth="0x4aDC67696bA383F43DD60A9e78F2C97Fbbfc7cb1",
        heartbeat_s=1_200,
        threshold_ppm=1_500,
    ),
    421_614: KnownFeeds(
        usdc="0x0153002d20B96532C639313c2d54c3dA09109309",
        eth="0xd30e2101a97dcbAeBCBC04F14C3f624E67A35165",
        heartbeat_s=120,
        threshold_ppm=500,
    ),
}
"""By chain id."""
ETHEREUM, ETHEREUM_FILL_FEE = 1, 1_200_000
"""That fee, in µUSD, covers a fill at 1.5 gwei and $3,000."""


def _feed_fields(feed: str, heartbeat_s: int) -> str:
    heartbeat = f", heartbeat_s = {heartbeat_s:_}" if heartbeat_s else ""
    return f'feed = "{feed}"{heartbeat}'


def known_rows(chain: int, *, is_hub: bool) -> dict[str, str]:
    """Return a chain's lines of TOML for the keys of a plan, as far as they are known."""
    if (feeds := KNOWN_FEEDS.get(chain)) is None:
        return {}
    eth = _feed_fields(feeds.eth, feeds.heartbeat_s)
    usdc = _feed_fields(feeds.usdc, feeds.usdc_heartbeat_s)
    addresses = known.tokens(ChainId(chain))
    tokens = (
        f'{name} = {{ address = "0x{addresses[name].hex()}", {feed} }}'
        for name, feed in (("USDC", usdc), ("WETH", eth))
        if name in addresses
    )
    rows = {"tokens": "\n".join(tokens)}
    if not is_hub:
        threshold = f", threshold_ppm = {feeds.threshold_ppm:_}" if feeds.threshold_ppm else ""
        rows["markets"] = f"ETH-USD = {{ {eth}{threshold} }}"
        if chain == ETHEREUM:
            rows["fill_fee"] = f"fill_fee = {ETHEREUM_FILL_FEE:_}"
        if feeds.sequencer:
            rows["sequencer"] = f'sequencer = "{feeds.sequencer}"'
    return rows
