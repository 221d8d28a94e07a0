"""Stand-ins for Circle's attestations and for the exchanges' books."""
