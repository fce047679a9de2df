package peer

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"reflect"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/test/fuzzing"
)

// encodeFrames encodes values as a sequence of frames.
func encodeFrames(f *testing.F, values ...any) []byte {
	f.Helper()
	b := new(bytes.Buffer)
	for _, v := range values {
		if err := WriteFrame(b, v); err != nil {
			f.Fatal(err)
		}
	}
	return b.Bytes()
}

var (
	nameRPC  = RPC[struct{}, string]{"progress", "named"}
	countRPC = RPC[[]string, int]{"change", "counted"}
)

// testHandlers returns stub handlers that work without a node.
func testHandlers() *Handlers {
	return &Handlers{
		RPCs: map[string]Handler{
			nameRPC.Name:  nameRPC.HandledBy(func(from membership.Self, _ struct{}) (string, error) { return from.Name, nil }),
			countRPC.Name: countRPC.HandledBy(func(membership.Self, []string) (int, error) { return 0, errors.New("none") }),
		},
		ReadIndex: map[byte]func(string) ReadIndexResponse{
			StreamTerm:  func(string) ReadIndexResponse { return ReadIndexResponse{OK: true, Term: 3} },
			StreamIndex: func(string) ReadIndexResponse { return ReadIndexResponse{} },
		},
		Forward:         func(net.Conn, string) {},
		OnRaftStreamEnd: func() {},
	}
}

// No matter what it sends, a caller without the cluster key must receive at most a challenge and an
// error before being disconnected.
func FuzzRaftPort(f *testing.F) {
	h := Hello{Cluster: "c", From: "n2", Member: "m2", To: "n1", Incarnation: "r"}
	kinds := []byte{StreamRaft, streamRPC, StreamLiveness, StreamTerm, StreamIndex, 'X'}
	for _, kind := range kinds {
		f.Add(append([]byte{kind}, encodeFrames(f, h, credentials{}, map[string]any{"progress": struct{}{}})...))
	}
	f.Add(append([]byte{streamRPC}, encodeFrames(f, h, credentials{Lineage: []datadir.Predecessor{{Cluster: "c", Key: "key"}}})...))
	f.Add(append([]byte{streamRPC}, encodeFrames(f, Hello{Cluster: "other", To: "m1"})...))
	f.Add([]byte{streamRPC, 0xff, 0xff, 0xff, 0xff})

	p := openPort(f, "n1", "i")
	startRaft(p, testHandlers())
	p.OpenRaft()

	f.Fuzz(func(t *testing.T, in []byte) {
		if len(in) > 0 && in[0] == StreamDiscovery {
			return
		}

		conn := fuzzing.NewConn(in)
		go p.handle(&inbound{Conn: conn, raw: conn, port: p})
		responses := bytes.NewReader(conn.Output(t))
		if responses.Len() == 0 {
			return
		}

		var c challenge
		if err := ReadFrame(responses, &c); err != nil {
			t.Fatalf("input %q: reading the challenge: %v", in, err)
		}
		if c.NeedsKey {
			t.Fatalf("input %q: the node asked for the cluster key, but it already has one", in)
		}
		if responses.Len() == 0 {
			return
		}

		var reply HelloReply
		if err := ReadFrame(responses, &reply); err != nil {
			t.Fatalf("input %q: reading the handshake reply: %v", in, err)
		}
		if reply.Error == "" {
			t.Errorf("input %q: handshake reply = %+v, want a rejection", in, reply)
		}
		if responses.Len() > 0 {
			t.Errorf("input %q: got %d bytes after the handshake reply, want none", in, responses.Len())
		}
	})
}

// wireFormat returns the expected encoding of resp.
func wireFormat(resp ReadIndexResponse) []byte {
	var status byte
	if resp.OK {
		status = byte(1 + resp.Age/(20*time.Millisecond))
	}
	b, _ := binary.Append([]byte{status}, binary.BigEndian, [...]uint64{resp.Number, resp.Term, resp.Index}) // cannot fail for a fixed-size type
	return b
}

// No matter what it sends, a member must receive one response per complete request and nothing
// else.
func FuzzMember(f *testing.F) {
	type request = map[string]any
	f.Add(byte(streamRPC), encodeFrames(f,
		request{"progress": struct{}{}}, request{"change": []string{"a"}}, request{}, request{"progress": 1}, nil))
	f.Add(byte(StreamTerm), []byte{0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 8, 1})
	f.Add(byte(StreamLiveness), []byte("more"))
	f.Add(byte(streamRPC), []byte{StreamForward}) // a spare connection can switch to any stream kind
	f.Add(byte(streamRPC), []byte{StreamRaft})

	p := openPort(f, "n1", "i")
	startRaft(p, testHandlers())
	p.OpenRaft()
	// Stand in for raft by accepting connections until the port closes.
	go func() {
		for c, err := p.Accept(); err == nil; c, err = p.Accept() {
			c.Close()
		}
	}()

	f.Fuzz(func(t *testing.T, kind byte, in []byte) {
		switch kind {
		case streamRPC, StreamTerm, StreamLiveness:
		default:
			return
		}

		conn := fuzzing.NewConn(in)
		go func() {
			c := &inbound{Conn: conn, raw: conn, port: p}
			p.serve(c, kind, caller{Hello{Cluster: "c", From: "n2", Member: "m2", To: "n1", Incarnation: "r"}, Member})
			c.Close()
		}()
		checkResponses(t, kind, in, conn.Output(t))
	})
}

// checkResponses checks that the port's output contains the correct response to each request in its
// input.
func checkResponses(t *testing.T, kind byte, in, out []byte) {
	t.Helper()
	requests, responses := bytes.NewReader(in), bytes.NewReader(out)
	switch kind {
	case StreamLiveness:
		if responses.Len() > 0 {
			t.Errorf("the node sent %q on a crash-detection connection, want no data", out)
		}

	case StreamTerm:
		var want []byte
		for number := make([]byte, requestBytes); ; {
			if _, err := io.ReadFull(requests, number); err != nil {
				break
			}
			resp := ReadIndexResponse{OK: true, Term: 3, Number: binary.BigEndian.Uint64(number)}
			want = append(want, wireFormat(resp)...)
		}
		if !bytes.Equal(out, want) {
			t.Errorf("response to %q is %q, want %q", in, out, want)
		}

	default:
		for responses.Len() > 0 {
			if rest := in[len(in)-requests.Len():]; len(rest) > 0 && rest[0] == StreamTerm {
				checkResponses(t, StreamTerm, rest[1:], out[len(out)-responses.Len():])
				return
			} else if len(rest) > 0 && rest[0] == StreamIndex {
				return
			}

			var req, resp envelope
			if err := errors.Join(ReadFrame(requests, &req), ReadFrame(responses, &resp)); err != nil {
				t.Errorf("response to %q: got %q (%v), want one valid frame for each valid request", in, out, err)
				return
			}
		}
	}
}

// Any frame that decodes successfully must survive a round trip unchanged.
func FuzzFrame(f *testing.F) {
	for _, v := range []any{
		Hello{Cluster: "c", From: "a", Incarnation: "r"}, HelloReply{Error: "no"},
		DiscoveryResponse{Member: "m"}, DiscoveryRequest{Join: "j"}, challenge{Nonce: "n", NeedsKey: true}, credentials{Proof: "p"},
	} {
		var b bytes.Buffer
		if err := WriteFrame(&b, v); err != nil {
			f.Fatal(err)
		}
		f.Add(b.Bytes())
	}
	f.Add([]byte{0, 1, 0, 1, '{'})
	f.Add([]byte("\x00\x00\x00\x04null"))

	f.Fuzz(func(t *testing.T, in []byte) {
		for _, kind := range []any{Hello{}, HelloReply{}, DiscoveryRequest{}, DiscoveryResponse{}, challenge{}, credentials{}} {
			first, second := reflect.New(reflect.TypeOf(kind)).Interface(), reflect.New(reflect.TypeOf(kind)).Interface()
			if ReadFrame(bytes.NewReader(in), first) != nil {
				continue
			}

			var b bytes.Buffer
			if err := errors.Join(WriteFrame(&b, first), ReadFrame(&b, second)); err != nil {
				t.Errorf("input %q: round trip of %T failed: %v", in, kind, err)
			} else if !reflect.DeepEqual(first, second) {
				t.Errorf("input %q: %T after a round trip = %+v, want %+v", in, kind, second, first)
			}
		}
	})
}

// No matter what the peer sends, a ReadIndexClient must accept every complete response and send
// exactly one request for each.
func FuzzBriefAnswers(f *testing.F) {
	f.Add(wireFormat(ReadIndexResponse{OK: true, Number: 1, Term: 2, Index: 1 << 63}))
	f.Add(wireFormat(ReadIndexResponse{OK: true, Number: 1, Age: MaxIndexAge}))
	f.Add(append(wireFormat(ReadIndexResponse{Number: 1}), wireFormat(ReadIndexResponse{Number: 1 << 63})...))

	f.Fuzz(func(t *testing.T, in []byte) {
		var got []ReadIndexResponse
		conn := fuzzing.NewConn(in)
		out := &Outbound{Conn: conn, raw: conn, port: new(Port)}
		client := &ReadIndexClient{dialTimeout: time.Minute}
		link := &readIndexLink{conn: out, stopAfterFunc: func() bool { return true }}
		for link.conn != nil {
			if resp, err := client.exchange(t.Context(), "peer", link, 1); err == nil {
				got = append(got, resp)
			}
		}

		requests := conn.Output(t)
		if want := len(in) / responseBytes; len(got) != want {
			t.Fatalf("input %q: client read %d responses, want %d", in, len(got), want)
		}
		if want := (1 + len(got)) * requestBytes; len(requests) != want {
			t.Errorf("input %q: client sent %d bytes, want %d", in, len(requests), want)
		}
		for i, resp := range got {
			if !bytes.Equal(wireFormat(resp), in[i*responseBytes:][:responseBytes]) {
				t.Errorf("input %q: response %d decoded to %+v, which does not match the input", in, i, resp)
			}
		}
	})
}
