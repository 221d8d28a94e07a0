"""The base of both products: the API, dashboard, alerts, doctor and policies of every keeper.

Code that only a member of a network runs belongs in keeper/network. The guard and the liquidator
lie above this package, and register with it (`services.py`).
"""
