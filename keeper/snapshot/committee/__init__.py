"""The rules by which the committee, its parameters and its rule set change."""
