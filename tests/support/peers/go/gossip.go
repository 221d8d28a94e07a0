package main

import (
	"encoding/binary"
	"encoding/hex"
	"maps"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	pubsub "github.com/libp2p/go-libp2p-pubsub"
	pb "github.com/libp2p/go-libp2p-pubsub/pb"
	"github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
)

// The default of 32 drops messages on a busy machine.
const queueLength = 4096

type message struct {
	ID    string  `json:"id"`
	From  peer.ID `json:"from"`
	Topic string  `json:"topic"`
	Data  []byte  `json:"data"`
}

// workload is one node's part of a benchmark. Times are in seconds, and Start is a Unix time.
type workload struct {
	Start, Rate, Seconds, Patience float64
	Bytes, Expected                int
}

type gossip struct {
	sync.Mutex
	router     *pubsub.PubSub
	topics     map[string]*pubsub.Topic
	messages   []message
	delays     []float64
	events     map[string]int
	declined   []string
	protocol   string
	scores     map[peer.ID]float64
	duplicates int
}

func newGossip(h host.Host, s settings) *gossip {
	g := &gossip{topics: map[string]*pubsub.Topic{}, events: map[string]int{}}
	params := pubsub.DefaultGossipSubParams()
	params.D, params.Dlo, params.Dhi = s.Degree, s.Degree, 2*s.Degree
	params.Dout, params.Dscore = 0, 0
	params.IDontWantMessageThreshold = s.IDontWant
	if s.Flood {
		params.Dlazy, params.GossipFactor = 0, 0
	}
	options := []pubsub.Option{
		pubsub.WithGossipSubParams(params),
		pubsub.WithFloodPublish(s.Flood),
		pubsub.WithPeerOutboundQueueSize(queueLength),
		pubsub.WithValidateQueueSize(queueLength),
		pubsub.WithAppSpecificRpcInspector(g.countCopies),
	}
	if s.Observed {
		options = append(options, g.observers(s.Topics)...)
	}
	g.router = must(pubsub.NewGossipSub(ctx, h, options...))
	for _, name := range s.Topics {
		g.topics[name] = must(g.router.Join(name))
		go g.listen(h.ID(), must(g.topics[name].Subscribe(pubsub.WithBufferSize(queueLength))), s)
	}
	return g
}

// observers penalize a peer for invalid messages, broken IHAVE offers and grafts during a backoff.
func (g *gossip) observers(topics []string) []pubsub.Option {
	params := &pubsub.PeerScoreParams{
		SkipAtomicValidation:   true,
		Topics:                 map[string]*pubsub.TopicScoreParams{},
		AppSpecificScore:       func(peer.ID) float64 { return 0 },
		BehaviourPenaltyWeight: -1,
		BehaviourPenaltyDecay:  0.999,
		DecayInterval:          time.Second,
		DecayToZero:            0.01,
	}
	for _, topic := range topics {
		params.Topics[topic] = &pubsub.TopicScoreParams{
			SkipAtomicValidation:           true,
			TopicWeight:                    1,
			TimeInMeshQuantum:              time.Second,
			InvalidMessageDeliveriesWeight: -1,
			InvalidMessageDeliveriesDecay:  0.999,
		}
	}
	keep := func(scores map[peer.ID]float64) {
		g.Lock()
		defer g.Unlock()
		g.scores = scores
	}
	return []pubsub.Option{
		pubsub.WithPeerScore(params, &pubsub.PeerScoreThresholds{SkipAtomicValidation: true}),
		pubsub.WithPeerScoreInspect(keep, 100*time.Millisecond),
		pubsub.WithEventTracer(g),
	}
}

// countCopies counts every message that arrives; `listen` subtracts the first copy of each.
func (g *gossip) countCopies(_ peer.ID, rpc *pubsub.RPC) error {
	g.Lock()
	defer g.Unlock()
	g.duplicates += len(rpc.GetPublish())
	return nil
}

// Trace counts the router's events by type, and the control entries that it sends and receives.
func (g *gossip) Trace(event *pb.TraceEvent) {
	g.Lock()
	defer g.Unlock()
	g.events[event.GetType().String()]++
	sent := event.GetSendRPC().GetMeta().GetControl()
	received := event.GetRecvRPC().GetMeta().GetControl()
	g.events["SEND_IWANT"] += len(sent.GetIwant())
	g.events["SEND_IDONTWANT"] += len(sent.GetIdontwant())
	g.events["RECV_IWANT"] += len(received.GetIwant())
	for _, entry := range received.GetIdontwant() {
		for _, id := range entry.GetMessageIDs() {
			g.declined = append(g.declined, hex.EncodeToString(id))
		}
	}
	if opened := event.GetOnNewOutboundStream(); opened != nil {
		g.protocol = opened.GetProto()
	}
}

func (g *gossip) listen(me peer.ID, subscription *pubsub.Subscription, s settings) {
	for {
		next := must(subscription.Next(ctx))
		if next.GetFrom() == me {
			continue
		}
		g.Lock()
		g.duplicates--
		if s.Observed {
			id := hex.EncodeToString([]byte(next.ID))
			g.messages = append(g.messages, message{id, next.GetFrom(), next.GetTopic(), next.Data})
		} else {
			due := time.Unix(0, int64(binary.BigEndian.Uint64(next.Data)))
			g.delays = append(g.delays, time.Since(due).Seconds())
		}
		g.Unlock()
	}
}

// state returns the messages since the last call, and the router's view of a peer.
func (g *gossip) state(o order) answer {
	subscribers := g.router.ListPeers(o.Topic)
	g.Lock()
	defer g.Unlock()
	messages := append([]message{}, g.messages...)
	g.messages = nil
	result := answer{
		"messages":    messages,
		"subscribers": len(subscribers),
		"events":      maps.Clone(g.events),
		"declined":    append([]string{}, g.declined...),
		"duplicates":  g.duplicates,
		"protocol":    g.protocol,
	}
	if score, known := g.scores[o.Peer]; known {
		result["score"] = score
	}
	return result
}

func resetGossip(h host.Host, o order) answer {
	count := 0
	for _, connection := range h.Network().ConnsToPeer(o.Peer) {
		for _, stream := range connection.GetStreams() {
			isInbound := stream.Stat().Direction == network.DirInbound
			if strings.HasPrefix(string(stream.Protocol()), "/meshsub/") && isInbound == o.Inbound {
				stream.Reset()
				count++
			}
		}
	}
	return answer{"streams": count}
}

func cpuSeconds() float64 {
	var usage syscall.Rusage
	must(0, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return float64(usage.Utime.Nano()+usage.Stime.Nano()) / 1e9
}

// measure does the same work as `publish` in scripts/benches/_gossip_peer.py.
func (g *gossip) measure(topic string, w workload) (answer, error) {
	after := func(seconds float64) time.Time { return time.Unix(0, int64((w.Start+seconds)*1e9)) }
	time.Sleep(time.Until(after(0)))
	before := cpuSeconds()
	for number := range int(w.Rate * w.Seconds) {
		due := after(float64(number) / w.Rate)
		time.Sleep(time.Until(due))
		data := make([]byte, w.Bytes)
		binary.BigEndian.PutUint64(data, uint64(due.UnixNano()))
		if err := g.topics[topic].Publish(ctx, data); err != nil {
			return nil, err
		}
	}
	for {
		time.Sleep(250 * time.Millisecond)
		g.Lock()
		delays, duplicates := slices.Clone(g.delays), g.duplicates
		g.Unlock()
		if len(delays) >= w.Expected || time.Now().After(after(w.Seconds+w.Patience)) {
			return answer{"delays": delays, "duplicates": duplicates, "cpu": cpuSeconds() - before}, nil
		}
	}
}
