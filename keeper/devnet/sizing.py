"""Size a devnet's chains, funds and parameters for its traders and its time to finality."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from keeper.chain.port import RECENT_STATES
from keeper.common.units import PPM, ChainId, ceil_div, symbol
from keeper.devnet.batch_sender import RECEIPT_TIMEOUT_S
from keeper.devnet.chains import AnvilSpec
from keeper.margin.latency import latency_haircut, time_to_act
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.plan_parameters import main_set
from keeper.settings.parameters import ChainParameters, MarginParameters, Parameters

MAX_TRADERS, MAX_FINALITY_S = 20_000, 600
"""With slower finality, margins are so high that a fall of 12 % liquidates almost nobody."""
ORDINARY_TRADERS = 2_000
"""The traders for which the devnet's bonds, hourly limits, queues and market depths suffice. For
more traders they grow in proportion."""
KEYED_TRADERS = 600
"""The traders that sign with a key of their own. Further ones are a crowd (crowd.py)."""
SPARE_ACCOUNTS = 20
"""The funded accounts besides the traders'."""
POOL_FUNDS, POOL_FUNDS_EACH = 3_000_000 * 10**6, 50_000 * 10**6
"""A liquidity pool's minimum funds on each chain, and its funds per trader, in µUSD. On two chains
together, the latter exceeds half of the largest position.
"""
NEGATIVE_GATE_S = 30
"""How long withdrawals stop after bad debt that insurance cannot pay, as after a price shock."""
_TRADERS_PER_BLOCK_S, _LARGE_HISTORY, _LEAST_HISTORY = 5_000, 96, 26
"""Anvil hashes and copies its whole state for each block, and answers no call meanwhile. For 5,000
traders, that takes a sixth of a second and 8 MB. A large devnet therefore keeps fewer states."""
_WINNER_BLOCKS, _RUNNER_UP_BLOCKS = 5, 2
"""The shortest turns at an award. The rules' own minimum does not suffice, because the blocks that
the set-up mines ahead lower their estimate of the block time."""


def pool_funds(traders: int) -> int:
    """Return the µUSD that a scenario gives to a venue's pool on each chain."""
    return max(POOL_FUNDS, traders * POOL_FUNDS_EACH)


def usual_age_s(chain: ChainParameters) -> int:
    """Return the age of a chain's agreed block. `finality_s` has a reserve of a half."""
    return 5 + 2 * chain.finality_s // 3


def _haircut_ppm(margin: MarginParameters, *, counts_age: bool) -> int:
    chain, ether = margin.chains[0], margin.underlying_of[symbol("ETH")]
    age_s = usual_age_s(chain) if counts_age else 0
    return latency_haircut(margin.latency, ether, time_to_act(chain, age_s))


def added_margin_ppm(parameters: Parameters, *, for_credit: bool = True) -> int:
    """Return the share of a position in ether that slow finality adds to its margin.

    The margin for a credit includes the age of the agreed block, and that for maintenance does not.
    """
    usual = Parameters.devnet([1]).margin
    slow, fast = (_haircut_ppm(one, counts_age=for_credit) for one in (parameters.margin, usual))
    return slow - fast


def further_fall_ppm(parameters: Parameters) -> int:
    """Return how much further ether must fall, because traders hold more to get their credit."""
    return max(0, added_margin_ppm(parameters) - added_margin_ppm(parameters, for_credit=False))


def lowered_leverage_ppm(leverage_ppm: int, added_ppm: int) -> int:
    """Return the leverage of a position that has a further share of its value as collateral."""
    return leverage_ppm * PPM // (PPM + leverage_ppm * added_ppm // PPM)


@dataclass(frozen=True, slots=True)
class DevnetSize:
    """A devnet's traders, and its seconds to finality; 0 for two blocks."""

    traders: int
    finality_s: int = 0

    @property
    def factor(self) -> int:
        """How many times `ORDINARY_TRADERS` it has, rounded up."""
        return max(1, ceil_div(self.traders, ORDINARY_TRADERS))

    @property
    def block_s(self) -> int:
        """The block time."""
        return max(2, ceil_div(self.traders, _TRADERS_PER_BLOCK_S)) if self.factor > 1 else 1

    @property
    def keeper_niceness(self) -> int:
        """The keepers' CPU priority below the chains'. All of them wait while a block is mined."""
        return 8 if self.factor > 1 else 0

    @property
    def receipt_timeout_s(self) -> float:
        """How long a transaction may take. A crowd's blocks take long on a busy machine."""
        return RECEIPT_TIMEOUT_S * (10 if self.traders > KEYED_TRADERS else 1)

    @property
    def final_blocks(self) -> int:
        """How far below the head the final block lies. Anvil counts in two epochs."""
        return 2 * max(1, ceil_div(self.finality_s, 2 * self.block_s))

    def chain(self, chain: ChainId, history: int) -> AnvilSpec:
        """Return a chain that keeps at most `history` states, and never more than geth does.

        With slow finality, the final block has no state, as on a rollup.
        """
        is_large = self.factor > 1
        history = min(history, _LARGE_HISTORY if is_large else RECENT_STATES)
        if is_large or self.final_blocks >= _LEAST_HISTORY:
            history = min(history, max(self.final_blocks, _LEAST_HISTORY))
        return AnvilSpec(
            chain,
            block_time_s=self.block_s,
            slots_in_an_epoch=self.final_blocks // 2,
            accounts=(KEYED_TRADERS if is_large else self.traders) + SPARE_ACCOUNTS,
            history=history,
        )

    def parameters(self, chains: Sequence[ChainId]) -> Parameters:
        """Return the set "devnet", or with slow finality the time limits of the set "main"."""
        base, factor = Parameters.devnet(chains), self.factor
        if self.finality_s:
            timing = BlockTiming(1000 * self.block_s, self.final_blocks * self.block_s)
            base = main_set(base, dict.fromkeys(chains, timing))
        depths = tuple(replace(it, depth=it.depth * factor) for it in base.margin.underlyings)
        turns = base.competition
        return replace(
            base,
            competition=replace(
                turns,
                exclusive_blocks=max(turns.exclusive_blocks, _WINNER_BLOCKS * self.block_s),
                step_blocks=max(turns.step_blocks, _RUNNER_UP_BLOCKS * self.block_s),
            ),
            margin=replace(base.margin, underlyings=depths),
            breakers=replace(base.breakers, negative_gate_blocks=NEGATIVE_GATE_S),
            clearing=replace(
                base.clearing,
                credits_per_hour=base.clearing.credits_per_hour * factor,
                transfers_per_hour=base.clearing.transfers_per_hour * factor,
                netting_ticks=ceil_div(base.clearing.netting_ticks, factor),
            ),
        )
