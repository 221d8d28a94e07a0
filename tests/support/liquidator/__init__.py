"""The liquidator with its markets and its relays."""
