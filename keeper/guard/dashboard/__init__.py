"""What the guard adds to a node's dashboard and alerts."""
