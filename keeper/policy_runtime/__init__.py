"""Run policies on live data: build their market views, validate their acts, and send them.

The policies are in policies/. A node's duties for the network are in keeper/node/duties.

A market view is the data that a policy receives. An act is an action that the policy requests, as a
list of steps.
"""
