"""Plan a trader's intent: turn the requested outcome into steps and a cost.

Planning reads the chains and sends nothing.
"""

from keeper.trader.plans.positions import PositionPlanner
from keeper.trader.plans.protection import ProtectionPlanner
from keeper.trader.plans.transfers import TransferPlanner


class Planner(TransferPlanner, PositionPlanner, ProtectionPlanner):
    """Builds one intent of any kind."""
