package peer

import (
	"encoding/json"
	"io"
	"net"
	"testing"

	"github.com/dengine/dengine/node/internal/kv"
)

const upgradeAdvice = "upgrade every node to 0.4.0 first"

func TestCallerThatIsTooOldIsRejected(t *testing.T) {
	t.Parallel()
	a := openPort(t, "a", "1")
	old := openPort(t, "b", "2", func(cfg *Config) { cfg.Node.(*fakeNode).format = kv.FormatShared - 1 })
	a.Node.(*fakeNode).addrs = map[string][]string{"b": {old.Addr().String()}}

	_, err := old.connectTo(t.Context(), StreamLiveness, "a", a.Addr().String())
	wantErrorContaining(t, "connecting from 0.3.0", err, upgradeAdvice)
}

func TestAcceptorThatIsTooOldIsRejected(t *testing.T) {
	t.Parallel()
	a, b := openPort(t, "a", "1"), openPort(t, "b", "2")
	addr := b.Addr().String()
	upstream, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer upstream.Close()

	// Relay the handshake, and lower the format in its last frame.
	conn, relay := net.Pipe()
	defer conn.Close()
	go func() { _, _ = io.Copy(upstream, relay) }()
	go func() {
		defer relay.Close()
		var chal json.RawMessage
		var reply HelloReply
		if ReadFrame(upstream, &chal) == nil && WriteFrame(relay, chal) == nil && ReadFrame(upstream, &reply) == nil {
			reply.Format = kv.FormatShared - 1
			_ = WriteFrame(relay, reply)
		}
	}()

	_, err = a.clientHandshake(t.Context(), conn, StreamLiveness, "b", addr)
	wantErrorContaining(t, "connecting to 0.3.0", err, upgradeAdvice)
}
