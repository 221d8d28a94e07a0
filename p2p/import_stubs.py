"""Stub out unused parts of py-libp2p before it is imported, which saves 22 MB per process.

Its host always imports mDNS discovery, ACME certificates (with three HTTP clients), QUIC (with its
own TLS), circuit relays and a DNS resolver. An empty module replaces each of them.
"""

import sys
from types import ModuleType

STUBBED = {
    "libp2p.discovery.mdns.mdns": ("MDNSDiscovery", "create_mdns_discovery"),
    "libp2p.relay.circuit_v2.nat": ("is_private_ip",),
    "libp2p.security.tls.autotls.acme": ("ACMEClient", "compute_b36_peer_id"),
    "libp2p.security.tls.autotls.broker": ("BrokerClient",),
    "libp2p.transport.quic.config": ("QUICTransportConfig",),
    "libp2p.transport.quic.stream": ("QUICStream",),
    "libp2p.transport.quic.transport": ("QUICTransport",),
    "libp2p.transport.quic.utils": ("is_quic_multiaddr",),
    "multiaddr.resolvers.dns": ("DNSADDR_TXT_PREFIX", "DNSResolver"),
}
"""The names that py-libp2p imports from each stubbed module."""


def install_stubs() -> None:
    """Install a stub for each of these modules that is not loaded yet."""
    for name, parts in STUBBED.items():
        module = ModuleType(name, "Left out: see p2p/import_stubs.py.")
        vars(module).update({part: type(part, (), {}) for part in parts})
        sys.modules.setdefault(name, module)
