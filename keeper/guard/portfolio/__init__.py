"""Read an address's positions on all venues. This needs no keeper directory and no key.

portfolio = read_portfolio("0x…", venues=["hyperliquid", "aave_v3@base"])
portfolio.accounts, portfolio.unknown, portfolio.to_json()
"""

from keeper.guard.portfolio.sources import PortfolioOptions, fetch_portfolio, read_portfolio
from keeper.guard.portfolio.view import Portfolio

__all__ = ["Portfolio", "PortfolioOptions", "fetch_portfolio", "read_portfolio"]
