"""A `DueQueue` behaves like a sorted list."""

import math
import random

from keeper.common.timing.due_queue import DueQueue


def test_items_leave_by_their_newest_time_and_then_in_order():
    rng, queue, model = random.Random(1), DueQueue[int](), {}
    for _ in range(5_000):
        item, at, action = rng.randrange(40), rng.randrange(100), rng.random()
        if action < 0.9:
            queue.put(item, at)
            model.pop(item, None)
            model[item] = at
        elif action < 0.99:
            queue.discard(item)
            model.pop(item, None)
        else:
            due = sorted((it for it in model if model[it] <= at), key=model.get)[:5]
            assert queue.take(at, 5) == due
            model = {it: time for it, time in model.items() if it not in due}
        assert (len(queue), item in queue) == (len(model), item in model)
        assert queue.next_at() == min(model.values(), default=math.inf)
