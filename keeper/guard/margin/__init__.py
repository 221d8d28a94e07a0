"""Guard margin accounts and hedged pairs, with the same interface and planner as loans."""
