"""The HTTP server and client, and the static files of a node's dashboard.

The route handlers are in keeper/node.
"""
