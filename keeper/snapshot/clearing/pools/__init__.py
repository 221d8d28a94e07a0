"""The rules of the liquidity pools: their value, their shares, their credit and their fees."""
