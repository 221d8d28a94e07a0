"""Stand-ins for exchanges."""
