"""Ways to sell seized collateral. `port.py` is the interface that plug-ins implement."""
