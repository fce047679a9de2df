package transport

import (
	"bytes"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/dengine/dengine/test/fuzzing"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// fakeStreamLayer is a raft.StreamLayer that accepts connections supplied by the test.
type fakeStreamLayer struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l *fakeStreamLayer) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *fakeStreamLayer) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) {
	return nil, errors.New("this stream layer cannot dial")
}
func (l *fakeStreamLayer) Close() error   { close(l.closed); return nil }
func (l *fakeStreamLayer) Addr() net.Addr { return new(net.TCPAddr) }

// hasHugeTimestamp reports whether the input might contain a MessagePack timestamp (extension type
// -1) with a length of 16 MiB or more.
func hasHugeTimestamp(in []byte) bool {
	for i := range max(0, len(in)-5) {
		if in[i] == 0xc9 && in[i+1] != 0 && in[i+5] == 0xff {
			return true
		}
	}
	return false
}

// hasGap reports whether req contains a nil or non-consecutive entry.
func hasGap(req *raft.AppendEntriesRequest) bool {
	for i, e := range req.Entries {
		if e == nil || e.Index != req.PrevLogEntry+1+uint64(i) {
			return true
		}
	}
	return false
}

// Whatever arrives on a raft connection, the transport must either close the connection or deliver
// an RPC that raft can safely handle.
func FuzzRaftRPC(f *testing.F) {
	// Each input is an RPC type byte followed by a MessagePack map. In the first four, Entries is
	// nil, [nil], [{Index: 1}] and an array longer than the input.
	f.Add([]byte("\x00\x82\xa4Term\x01\xa7Entries\xc0"))
	f.Add([]byte("\x00\x82\xa4Term\x01\xa7Entries\x91\xc0"))
	f.Add([]byte("\x00\x83\xa4Term\x02\xa7Entries\x91\x81\xa5Index\x01\xacPrevLogEntry\xcf\xff\xff\xff\xff\xff\xff\xff\xff"))
	f.Add([]byte("\x00\x81\xa7Entries\xdd\xff\xff\xff\xff"))
	f.Add([]byte("\x01\x81\xa4Term\x01\x04\x80\x03\x80"))
	// A valid append, followed by the same append with a gap before its entry.
	prefix := "\x00\x86\xafProtocolVersion\x03\xa2ID\xa1b\xa4Addr\xa1b\xa4Term\x01"
	f.Add([]byte(prefix + "\xacPrevLogEntry\x04\xa7Entries\x91\x83\xa5Index\x05\xa4Term\x01\xa4Type\x01"))
	f.Add([]byte(prefix + "\xacPrevLogEntry\x04\xa7Entries\x91\x83\xa5Index\x09\xa4Term\x01\xa4Type\x01"))
	f.Add([]byte("\x02\x81\xa4Size\x03abc\x02\x81\xa4Size\xff"))

	stream := &fakeStreamLayer{conns: make(chan net.Conn), closed: make(chan struct{})}
	inner := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: stream, MaxPool: 1, Timeout: time.Minute, Logger: hclog.NewNullLogger(),
	})
	tr := New(inner, Config{
		Raft: noRaft, Self: "a", MemberName: idAsName, PeerProgress: NewPeerProgress(),
		RaftLog: slowLog{}, Standing: standing.New(nil), WritingFor: notWriting, MaxBytes: 1 << 20, Log: zap.NewNop(),
	})
	f.Cleanup(func() { tr.Close() })

	// Stand in for raft, and report any malformed append that gets through.
	bad := make(chan *raft.AppendEntriesRequest, 1)
	tr.wg.Go(func() {
		for {
			select {
			case rpc := <-tr.Consumer():
				if req, ok := rpc.Command.(*raft.AppendEntriesRequest); ok && hasGap(req) {
					select {
					case bad <- req:
					default:
					}
				}
				if rpc.Reader != nil {
					_, _ = io.Copy(io.Discard, rpc.Reader)
				}
				rpc.Respond(new(raft.AppendEntriesResponse), nil)
			case <-tr.ctx.Done():
				return
			}
		}
	})

	f.Fuzz(func(t *testing.T, in []byte) {
		if hasHugeTimestamp(in) {
			t.Skip("go-msgpack preallocates up to 4 GiB for this timestamp; only authenticated peers can send one")
		}

		conn := fuzzing.NewConn(bytes.Clone(in))
		stream.conns <- conn
		conn.Output(t)

		select {
		case req := <-bad:
			t.Fatalf("input %q delivered a malformed append that would crash raft: %+v", in, req)
		default:
		}
	})
}
