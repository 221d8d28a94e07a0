"""All set-ups."""

from tests.support.faults.defaults import hedges, liquidators, loans, standby

SET_UPS = (*loans.SET_UPS, *liquidators.SET_UPS, *hedges.SET_UPS, *standby.SET_UPS)
