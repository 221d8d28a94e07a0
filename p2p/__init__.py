"""Networking, consensus and threshold signing for keepers, independent of the application."""

from p2p.import_stubs import install_stubs

install_stubs()
