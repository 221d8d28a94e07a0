"""A short policy's `memory` is part of its state."""

from collections import Counter

import numpy as np
import pytest

from policies.api import USD, FillingPolicy, LiquidationPolicy
from policies.testing import decide, make_order, make_task, make_view

VIEW = make_view(
    {"ETH-USD": 2_000, "USDC": 1},
    tasks=[make_task("ETH-USD", 5)],
    orders=[make_order("USDC", asked=1_000, given=1_050)],
)


class Plain(LiquidationPolicy):
    def bid(self, quote, view):
        return quote.profit


@pytest.mark.parametrize("base", [LiquidationPolicy, FillingPolicy])
def test_the_memory_survives_a_restart_and_follows_the_state(base):
    class Counting(base):
        def bid(self, quote, view):
            self.memory = {(1, b"key"): self.memory.get((1, b"key"), 0) + np.int64(1)}
            return str(self.memory[1, b"key"])

    policy = Counting()
    _, state = policy.decide(VIEW, b"")
    assert Counting().decide(VIEW, state)[0][0].why == "2"
    assert policy.decide(VIEW, b"")[0][0].why == "1"


def test_an_own_decide_has_the_memory_and_keeps_the_volume_limit():
    class Counting(Plain):
        def decide(self, view, state):
            self.memory["views"] = self.memory.get("views", 0) + 1
            return super().decide(view, state)

        def bid(self, quote, view):
            return self.memory["views"] * USD

    (act,) = decide(Counting, VIEW, VIEW, max_volume=12_000 * USD)
    assert (act.price, act.size) == (2 * USD, VIEW.tasks[0].max_size // 5)


def test_a_policy_with_no_memory_or_with_its_own_attribute_has_an_empty_state():
    class Older(Plain):
        def __init__(self, config=None):
            super().__init__(config)
            self.memory = {1, 2}

    older = Older()
    assert older.decide(VIEW, b"")[1] == Plain().decide(VIEW, b"")[1] == b""
    assert older.memory == {1, 2}


def test_an_attribute_that_a_view_assigns_first_is_not_stored():
    class Older(Plain):
        def decide(self, view, state):
            self.memory = set(state)
            return (), bytes([len(self.memory)])

    older = Older()
    assert [older.decide(VIEW, state)[1] for state in (b"", b"ab")] == [b"\0", b"\2"]


def test_a_policy_that_tests_for_the_attribute_creates_its_own():
    class Older(Plain):
        def decide(self, view, state):
            if not hasattr(self, "memory"):
                self.memory = []
            self.memory.append(view.now_ms)
            return (), bytes([len(self.memory)])

    older = Older()
    assert [older.decide(VIEW, b"")[1] for _ in range(2)] == [b"\1", b"\2"]


def test_a_mixin_starts_from_the_defaults_and_stores_large_integers():
    class Summing:
        def decide(self, view, state):
            self.memory["size"] -= 10**20
            self.memory["seen"] = np.True_
            return super().decide(view, state)

    class Mixed(Summing, Plain):
        def __init__(self, config):
            super().__init__(config)
            self.memory["size"] = 1

        def bid(self, quote, view):
            return str(self.memory["size"])

    assert decide(Mixed, VIEW, VIEW)[0].why == str(1 - 2 * 10**20)


def test_an_own_state_conflicts_only_with_a_volume_limit():
    class OwnState(Plain):
        def decide(self, view, state):
            return super().decide(view, state)[0], b'{"seen": 1}'

    assert decide(OwnState, VIEW, VIEW) == decide(Plain, VIEW)
    with pytest.raises(ValueError, match=r"self\.memory"):
        decide(OwnState, VIEW, VIEW, max_volume=USD)


@pytest.mark.parametrize(("value", "message"), [({1}, "not set"), (Counter(), "not Counter")])
def test_a_value_that_cannot_be_stored_is_named(value, message):
    class Storing(Plain):
        def bid(self, quote, view):
            self.memory["it"] = value

    with pytest.raises(TypeError, match=message):
        decide(Storing, VIEW)
