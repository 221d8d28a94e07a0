"""The HTTP server and client, and the static files of all pages.

Every call to an outside service goes through a `Remote` (`remote.py`). A *pause* is a time in which
a service gets no request, because it has asked for that. The route handlers are in
keeper/node.
"""
