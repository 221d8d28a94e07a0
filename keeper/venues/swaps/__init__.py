"""Find and quote the routes over which collateral is sold."""
