"""Check a network's plan against its chains, and a deployed network against its plan."""
