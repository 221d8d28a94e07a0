"""One market simulator for each kind of policy."""
