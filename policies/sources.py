"""Released import path of `policies.data.sources.Opening`.

`Opening` sets the number of accounts, their seed and the time step for a backtest on a price file.
"""

from policies.data.sources import Opening

__all__ = ["Opening"]
