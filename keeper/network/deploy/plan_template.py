"""Write the commented TOML plan from which a network's founders start. network_plan.py reads it."""

from collections.abc import Sequence

from keeper.network.deploy.known_feeds import known_rows

TEMPLATE = """\
# The plan of a Flowkeeper network. `keeper network verify` checks it against the chains.
# `keeper network deploy` deploys the contracts, and writes the JSON file for keepers and traders.

name = "{name}"
# The margin and auction parameters that all keepers share: "main" for real chains, "devnet" for
# local ones, or the path of an edited copy of `keeper network parameters show --json`.
set = "main"
# The time between two consensus rounds, at least 100 ms.
tick_ms = 1000
# The number of committee members, from 4 to 31.
committee_size = 4
# Optional. The operator addresses that may have seats; by default, those of the first committee.
# A quorum can change it later, and every bonded keeper may bid.
{members}
# Recommended. The public URLs of two to four keepers of different operators, at which traders read
# their accounts. You can add them later, and run `keeper network deploy` again.
# api = ["https://one.example", "https://two.example"]
# The chain that holds the keepers' bonds. Perpetuals are traded on the other chains.
hub = {hub}
# Optional. The minimum bond, in the hub's native token.
# min_bond = "1"
# Optional. The time between two payouts of the keepers' rewards.
# payout_s = 86_400
# Optional. The delay before a new committee takes over, during which traders can withdraw.
# timelock_s = 172_800
# Optional. The price of the hub's native token in dollars, at which bonds are valued. By default it
# is read from this plan's feed for that token, such as the feed of ETH-USD or WETH.
# native_usd = "3000"
# Optional. The liquidations a second that all venues together must sustain. Without it, four
# members reach at most 21. A higher rate also lets one keeper hold more awards that it does not
# execute. `keeper network verify` gives the bonds that the rate needs.
# liquidations_per_s = 30
# To accept bitcoin, see docs/how-to/deposit-bitcoin.md. Add it before you deploy.
{chains}"""
_CHAIN = """
[chains.{chain}]
rpc = ["{url}"]
# The sequencer uptime feed, if this chain is a rollup with markets.
{sequencer}
# The fee that a trader pays to the keeper that executes an order, in millionths of a dollar. It
# should cover about 250,000 gas.
{fill_fee}
# The cost of 110,000 gas on this chain, in millionths of a dollar. Members are refunded this amount
# for each decision that they relay, and keepers defer transfers below 20 times this amount. The
# default is 500_000 for blocks of 10 s or more, and 20_000 for faster chains.
# transaction_cost = 20_000
# The largest penalty for a missed standby duty of which the owner gets half, in dollars. Keep it
# below the cost of filling this chain's blocks for 30 seconds, or owners can force penalties.
# max_penalty = "200"
# The value that you expect this chain's liquidity pool to reach, in dollars. It scales funding.
# pool_usd = "5000000"
# Optional, and both or neither. A deposit with this many blocks on top backs credit before it is
# final, up to the allowance for all accounts together. A deeper reorg can cost insurance that much.
# confirmations = 5
# allowance_usd = "50000"
# The tokens that are accepted as collateral, each with the feed of its price in dollars.
# heartbeat_s is the time after which the feed republishes an unchanged price, as stated by its
# operator. On a main network, a volatile asset needs a feed on three chains, each with a heartbeat
# of at most 3_600.
[chains.{chain}.tokens]
{tokens}
# The markets that are traded on this chain, each with its price feed. The hub trades none, but a
# row there gives another chain's market a further feed.
# A market other than ETH-USD, BTC-USD and SOL-USD gets twice the margins of SOL-USD.
# threshold_ppm is the feed's deviation threshold. If the feed does not update soon after an order,
# the order's price is worsened by this share, so prefer a feed with a small threshold.
# gap_ppm is the price jump that the liquidity pool must be able to cover. The venue refuses orders
# that would exceed this capacity.
# skew_scale_usd is the difference between longs and shorts at which funding reaches 1 % a day. It
# cannot change later. The default is 10 * pool_usd / gap, or that for a pool of $5 million.
[chains.{chain}.markets]
{markets}
"""
_EXAMPLES = {
    "fill_fee": "# fill_fee = 100_000",
    "sequencer": '# sequencer = "0x…"',
    "tokens": '# USDC = { address = "0x…", feed = "0x…", heartbeat_s = 86_400 }',
    "markets": '# ETH-USD = { feed = "0x…", heartbeat_s = 3_600, threshold_ppm = 5_000 }',
}


def template(
    name: str,
    hub: int,
    chains: Sequence[tuple[int, str]],
    members: Sequence[bytes] = (),
    *,
    empty: bool = False,
) -> str:
    """Return a commented plan file to start from. Unless `empty`, it has the known contracts."""
    rows = ""
    for chain, url in chains:
        known = {} if empty else known_rows(chain, is_hub=chain == hub)
        rows += _CHAIN.format(chain=chain, url=url, **(_EXAMPLES | known))
    listed = "".join(f'  "0x{member.hex()}",\n' for member in members)
    line = f"members = [\n{listed}]" if members else '# members = ["ADDRESS", "ADDRESS", …]'
    return TEMPLATE.format(name=name, hub=hub, chains=rows, members=line)
