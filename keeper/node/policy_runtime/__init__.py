"""Run policies on live data: build their market views, validate their acts, and send them.

The policies are in policies/. Those that need a network run in keeper/network/runners.

A market view is the data that a policy receives. An act is an action that the policy requests, as a
list of steps.
"""
