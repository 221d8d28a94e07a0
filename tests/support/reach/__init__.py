"""The states that the checkers have entered. `scripts/bench reach` lists the others."""
