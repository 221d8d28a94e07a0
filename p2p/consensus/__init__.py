"""Byzantine fault tolerant consensus: a Simplex state machine, its log and its replay tools."""
