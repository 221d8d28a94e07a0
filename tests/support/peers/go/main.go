// A go-libp2p node that answers each JSON line on its input with one JSON line.
//
// It uses only TCP, Noise and yamux on loopback, without discovery, NAT mapping or relays.
// Its only argument is a `settings` object in JSON. tests/support/peers/go.py builds and runs it.
package main

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/libp2p/go-libp2p"
	"github.com/libp2p/go-libp2p/core/crypto"
	"github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/p2p/muxer/yamux"
	"github.com/libp2p/go-libp2p/p2p/protocol/ping"
	"github.com/libp2p/go-libp2p/p2p/security/noise"
	"github.com/libp2p/go-libp2p/p2p/transport/tcp"
	"github.com/multiformats/go-multiaddr"
)

var ctx = context.Background()

// Byte strings are in base64.
type settings struct {
	Seed      []byte
	Port      int
	Topics    []string
	Degree    int  // of the mesh; with 0, the node refuses the grafts of peers that have dialed it
	Flood     bool // send own messages to every subscriber, and offer none by IHAVE
	IDontWant int  // the least size of a message that is declined
	Observed  bool // score peers and trace control messages, which costs time
}

type order struct {
	Command   string
	Peer      peer.ID
	Port      int
	Topic     string
	Protocol  string
	Data      []byte
	Count     int
	HalfClose bool
	Inbound   bool
	Workload  workload
}

type answer map[string]any

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func loopback(port int) multiaddr.Multiaddr {
	return multiaddr.StringCast(fmt.Sprintf("/ip4/127.0.0.1/tcp/%d", port))
}

func newHost(s settings) host.Host {
	return must(libp2p.New(
		libp2p.Identity(must(crypto.UnmarshalEd25519PrivateKey(ed25519.NewKeyFromSeed(s.Seed)))),
		libp2p.ListenAddrs(loopback(s.Port)),
		libp2p.Transport(tcp.NewTCPTransport, tcp.DisableReuseport()),
		libp2p.Security(noise.ID, noise.New),
		libp2p.Muxer(yamux.ID, yamux.DefaultTransport),
		libp2p.DisableRelay(),
		libp2p.DisableIdentifyAddressDiscovery(),
		libp2p.DisableMetrics(),
	))
}

func obey(h host.Host, g *gossip, o order) (answer, error) {
	switch o.Command {
	case "dial":
		target := peer.AddrInfo{ID: o.Peer, Addrs: []multiaddr.Multiaddr{loopback(o.Port)}}
		return answer{}, h.Connect(ctx, target)
	case "ping":
		once, cancel := context.WithCancel(ctx)
		defer cancel()
		result := <-ping.Ping(once, h, o.Peer)
		return answer{"seconds": result.RTT.Seconds()}, result.Error
	case "peer":
		connections := []string{}
		for _, connection := range h.Network().ConnsToPeer(o.Peer) {
			connections = append(connections, connection.ID())
		}
		protocols, err := h.Peerstore().GetProtocols(o.Peer)
		return answer{"connections": connections, "protocols": protocols}, err
	case "request":
		return request(h, o)
	case "hold_streams":
		return holdStreams(h, o)
	case "publish":
		return answer{}, g.topics[o.Topic].Publish(ctx, o.Data)
	case "gossip":
		return g.state(o), nil
	case "reset_gossip":
		return resetGossip(h, o), nil
	case "measure":
		return g.measure(o.Topic, o.Workload)
	}
	return nil, fmt.Errorf("unknown command %q", o.Command)
}

func main() {
	var s settings
	must(0, json.Unmarshal([]byte(os.Args[1]), &s))
	h := newHost(s)
	serveStreams(h)
	g := newGossip(h, s)
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	must(0, output.Encode(answer{"id": h.ID()}))
	for {
		var o order
		err := input.Decode(&o)
		if errors.Is(err, io.EOF) {
			return
		}
		result, err := obey(h, g, must(o, err))
		if err != nil {
			result = answer{"error": err.Error()}
		}
		must(0, output.Encode(result))
	}
}
