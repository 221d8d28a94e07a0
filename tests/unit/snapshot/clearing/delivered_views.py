"""Views of the clearing model whose decisions reach the chains at once."""


def run(env, views, seconds=0):
    """Decide views some seconds apart, deliver their decisions, and return them."""
    decided = []
    for _ in range(views):
        env.elapse(seconds)
        for decision in env.view().decisions:
            if decision.kind == "BreakerChange":
                env.tell(decision)
            elif decision.kind in ("Transfer", "Release", "Credit"):
                env.bring(decision)
            decided.append(decision)
    return decided
