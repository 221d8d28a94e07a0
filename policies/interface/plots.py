"""The values that a policy adds to the charts of a backtest's report."""

plotted: dict[str, float] = {}
"""The values that were last passed to `plot`."""
MAX_PLOTS = 16


def plot(name: str, value: float) -> None:
    """Add a value of the current view, such as a signal, to a chart in the backtest's report.

    It has no effect on a node. Names beyond the first `MAX_PLOTS` are ignored.
    """
    if name in plotted or len(plotted) < MAX_PLOTS:
        plotted[str(name)] = float(value)
