"""The cascade reading is the same whether it is updated from the parent view or computed anew."""

from dataclasses import dataclass, field, replace

from keeper.margin.incremental import IncrementalMargins
from keeper.snapshot.clearing.readings import cascade_of
from keeper.snapshot.decisions import DecisionRule
from tests.support.clearing_model import ETH, UNIT, USD, A, B, ClearingEnv, trader


@dataclass(frozen=True, slots=True)
class Probe(DecisionRule):
    name: str = "probe"
    seen: list = field(default_factory=list)

    def derive(self, context, state):
        anew = replace(context, incremental=IncrementalMargins(context.engine, context.legs))
        self.seen.append((cascade_of(context), cascade_of(anew)))
        return b"", ()


def test_the_incremental_cascade_reading_equals_a_fresh_one():
    probe = Probe()
    env = ClearingEnv(rules=(probe,))

    def hold(number, coins):
        size = coins * UNIT
        env.chains[B].set_position(trader(number), ETH, size, -env.value(ETH, size))
        env.view()

    for number in range(3):
        env.deposit(trader(number), A, 200_000 * USD)
        hold(number, 500 + 100 * number)
    hold(1, 900)
    env.prices[ETH] = env.prices[ETH] * 97 // 100
    env.view()
    hold(2, 0)
    assert [updated for updated, _ in probe.seen] == [fresh for _, fresh in probe.seen]
    assert len({fresh for _, fresh in probe.seen}) >= 5, "the changes move the reading"
