"""`keeper guard`: protect borrowing positions from liquidation."""
