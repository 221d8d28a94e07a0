"""The network's general properties: cost, parameters, deployment and incentives.

- At constant prices, an account's health is constant, also while a chain finalizes late or halts.
  Generated from every chain profile.
- 20,000 worthless records do not double a view's function calls and CPU time, or a keeper's memory
  and start time. They delay no honest request, and leave no state once finished. Generated from
  every event that an outsider can cause often.
- An abandoned account leaves at least $50 locked, or 1,000 copies of it do not double a view's
  function calls. Generated from positions, credits and pool shares.
- In no auction does a deviation earn more than honest play: another payee, a second identity, a
  self-made order, an early bid, outrunning a slow rival, a late or partial fill, silence, or a duty
  without inventory for two requests a year. Generated from nine bids of an honest rival.
- A changed bit in a constructor's arguments or in creation code makes `keeper network verify` fail.
  Generated from a deployment on anvil.

All but the last use a model of the contracts. Memory and start time are those of a new process that
loads the records and derives two views.
"""
