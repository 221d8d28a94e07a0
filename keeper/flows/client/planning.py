"""Plan a trader's intent: turn the requested outcome into steps and a cost.

Planning reads the chains and sends nothing.
"""

from keeper.flows.client.position_plans import PositionPlanner
from keeper.flows.client.protection_plans import ProtectionPlanner
from keeper.flows.client.transfer_plans import TransferPlanner


class Planner(TransferPlanner, PositionPlanner, ProtectionPlanner):
    """Builds one intent of any kind."""
