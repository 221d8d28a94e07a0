"""Quote, place and release a borrower's standby orders."""
