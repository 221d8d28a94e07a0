"""Plan a trader's intent: turn the requested outcome into steps and a cost.

Planning reads the chains and sends nothing.
"""

from keeper.trader.plans.orders import TradePlanner
from keeper.trader.plans.protection import ProtectionPlanner
from keeper.trader.plans.withdrawals import WithdrawalPlanner


class Planner(WithdrawalPlanner, TradePlanner, ProtectionPlanner):
    """Builds one intent of any kind."""
