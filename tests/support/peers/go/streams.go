package main

// The links and requests of docs/reference/wire-protocol.md.

import (
	"encoding/binary"
	"io"
	"os"
	"time"

	"github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/protocol"
)

const linkPing, linkPong = 0, 1

func sized(body []byte) []byte {
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...)
}

func readSized(stream io.Reader) ([]byte, error) {
	var size uint32
	if err := binary.Read(stream, binary.BigEndian, &size); err != nil {
		return nil, err
	}
	body := make([]byte, size)
	_, err := io.ReadFull(stream, body)
	return body, err
}

func serveStreams(h host.Host) {
	h.SetStreamHandler("/flowkeeper/consensus/2", answerPings)
	h.SetStreamHandler("/flowkeeper/sync/1", answerRequest)
	h.SetStreamHandler("/flowkeeper/state/1", answerRequest)
}

func answerPings(stream network.Stream) {
	defer stream.Reset()
	for {
		frame, err := readSized(stream)
		if err != nil {
			return
		}
		if frame[0] == linkPing {
			frame[0] = linkPong
			stream.Write(sized(frame))
		}
	}
}

// answerRequest responds with sixteen copies of the request, and resets the stream of an empty one.
func answerRequest(stream network.Stream) {
	body, err := readSized(stream)
	if err != nil || len(body) == 0 {
		stream.ResetWithError(network.StreamProtocolViolation)
		return
	}
	var response []byte
	for range 16 {
		response = append(response, body...)
	}
	stream.Write(append([]byte{0}, sized(response)...))
	stream.Close()
}

func request(h host.Host, o order) (answer, error) {
	stream, err := h.NewStream(ctx, o.Peer, protocol.ID(o.Protocol))
	if err != nil {
		return nil, err
	}
	defer stream.Close()
	if _, err := stream.Write(sized(o.Data)); err != nil {
		return nil, err
	}
	if o.HalfClose {
		stream.CloseWrite()
	}
	response, err := io.ReadAll(stream)
	return answer{"response": response}, err
}

// holdStreams opens idle links, counts those that the peer accepts, and then resets them all.
func holdStreams(h host.Host, o order) (answer, error) {
	accepted := 0
	for range o.Count {
		stream, err := h.NewStream(ctx, o.Peer, "/flowkeeper/consensus/2")
		if err != nil {
			continue
		}
		defer stream.Reset()
		stream.SetDeadline(time.Now().Add(time.Minute))
		stream.Write(sized([]byte{linkPing, 1, 2, 3, 4, 5, 6, 7, 8}))
		if _, err := readSized(stream); err == nil {
			accepted++
		} else if os.IsTimeout(err) {
			return nil, err
		}
	}
	return answer{"accepted": accepted}, nil
}
