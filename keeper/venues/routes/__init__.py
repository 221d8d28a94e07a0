"""Ways to sell collateral. `port.py` is the interface that plug-ins implement."""
