"""Parts of py-libp2p that no keeper uses, left out before it loads: 22 MB of every process.

Its host imports discovery by multicast, certificates by ACME with three HTTP clients, QUIC with a
TLS of its own, relays and a DNS resolver, whether used or not. An empty module stands in for each.
"""

import sys
from types import ModuleType

SPARED = {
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
"""What the library asks of each module that it does not get."""


def spare() -> None:
    """Leave these modules out, unless somebody has loaded them already."""
    for name, parts in SPARED.items():
        module = ModuleType(name, "Left out: see p2p/import_stubs.py.")
        vars(module).update({part: type(part, (), {}) for part in parts})
        sys.modules.setdefault(name, module)
