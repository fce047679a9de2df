package peer

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"reflect"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/membership"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/test/fuzzing"
)

// frames returns a frame for each value.
func frames(f *testing.F, values ...any) []byte {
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
	askName  = Question[struct{}, string]{"progress", "named"}
	askCount = Question[[]string, int]{"change", "counted"}
)

// testHandlers returns handlers that need no node.
func testHandlers() *Handlers {
	return &Handlers{
		Questions: map[string]Handler{
			askName.Asks:  askName.HandledBy(func(from membership.Self, _ struct{}) (string, error) { return from.Name, nil }),
			askCount.Asks: askCount.HandledBy(func(membership.Self, []string) (int, error) { return 0, errors.New("none") }),
		},
		Probes: map[byte]func(string) Answer{StreamTerm: func(string) Answer { return Answer{OK: true, Term: 3} }, StreamIndex: func(string) Answer { return Answer{} }},
		Ended:  func() {},
	}
}

// Whatever a program without the cluster's key sends, it receives at most a challenge and an error,
// and the connection ends.
func FuzzRaftPort(f *testing.F) {
	h := Hello{Cluster: "c", From: "n2", Member: "m2", To: "n1", Run: "r"}
	kinds := []byte{StreamRaft, streamCluster, StreamWatch, StreamTerm, StreamIndex, 'X'}
	for _, kind := range kinds {
		f.Add(append([]byte{kind}, frames(f, h, credentials{}, map[string]any{"progress": struct{}{}})...))
	}
	f.Add(append([]byte{streamCluster}, frames(f, h, credentials{Lineage: []datadir.Predecessor{{Cluster: "c", Key: "key"}}})...))
	f.Add(append([]byte{streamCluster}, frames(f, Hello{Cluster: "other", To: "m1"})...))
	f.Add([]byte{streamCluster, 0xff, 0xff, 0xff, 0xff})
	p := openPort(f, "n1", "run")
	p.Handlers.Store(testHandlers())
	p.RaftOpen.Store(true)
	f.Fuzz(func(t *testing.T, in []byte) {
		if len(in) > 0 && in[0] == StreamInquiry {
			return
		}
		conn := fuzzing.NewConn(in)
		go p.handle(&inbound{Conn: conn, raw: conn, port: p})
		answers := bytes.NewReader(conn.Answered(t))
		if answers.Len() == 0 {
			return
		}
		var c challenge
		if err := ReadFrame(answers, &c); err != nil || c.NeedsKey {
			t.Fatalf("response to %q is challenge %+v, error %v", in, c, err)
		}
		if answers.Len() == 0 {
			return
		}
		var v HelloReply
		if err := ReadFrame(answers, &v); err != nil || v.Error == "" || answers.Len() > 0 {
			t.Fatalf("response to %q is %+v, error %v, and %d more bytes", in, v, err, answers.Len())
		}
	})
}

// packed returns an answer as it is sent.
func packed(a Answer) []byte {
	b, _ := binary.Append(nil, binary.BigEndian, a) // fails only for types without a fixed size
	return b
}

// Whatever a member sends, it receives one response for each complete question, and nothing else.
func FuzzMember(f *testing.F) {
	type asks = map[string]any
	f.Add(byte(streamCluster), frames(f, asks{"progress": struct{}{}}, asks{"change": []string{"a"}}, asks{}, asks{"progress": 1}, nil))
	f.Add(byte(StreamTerm), []byte{0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 8, 1})
	f.Add(byte(StreamWatch), []byte("more"))
	p := openPort(f, "n1", "run")
	p.Handlers.Store(testHandlers())
	f.Fuzz(func(t *testing.T, kind byte, in []byte) {
		switch kind {
		case streamCluster, StreamTerm, StreamWatch:
		default:
			return
		}
		conn := fuzzing.NewConn(in)
		go func() {
			c := &inbound{Conn: conn, raw: conn, port: p}
			p.serve(c, kind, caller{Hello{Cluster: "c", From: "n2", Member: "m2", To: "n1", Run: "r"}, Member})
			c.Close()
		}()
		checkAnswers(t, kind, in, conn.Answered(t))
	})
}

// checkAnswers checks that out has the right response to each question in in.
func checkAnswers(t *testing.T, kind byte, in, out []byte) {
	t.Helper()
	questions, answers := bytes.NewReader(in), bytes.NewReader(out)
	switch kind {
	case StreamWatch:
		if answers.Len() > 0 {
			t.Errorf("response on a watch connection: %q", out)
		}
	case StreamTerm:
		var want []byte
		for number := make([]byte, probeBytes); ; {
			if _, err := io.ReadFull(questions, number); err != nil {
				break
			}
			b := Answer{OK: true, Term: 3, Number: binary.BigEndian.Uint64(number)}
			want = append(want, packed(b)...)
		}
		if !bytes.Equal(out, want) {
			t.Errorf("response to %q is %q, want %q", in, out, want)
		}
	default:
		for answers.Len() > 0 {
			if rest := in[len(in)-questions.Len():]; len(rest) > 0 && rest[0] == StreamTerm {
				checkAnswers(t, StreamTerm, rest[1:], out[len(out)-answers.Len():])
				return
			} else if len(rest) > 0 && rest[0] == StreamIndex {
				return
			}
			var q, r frame
			if err := errors.Join(ReadFrame(questions, &q), ReadFrame(answers, &r)); err != nil {
				t.Errorf("response to %q is %q: %v", in, out, err)
				return
			}
		}
	}
}

// Any input is either rejected as a frame, or means the same after it was written again.
func FuzzFrame(f *testing.F) {
	for _, v := range []any{
		Hello{Cluster: "c", From: "a", Run: "r"}, HelloReply{Error: "no", Patience: time.Second},
		Introduction{Member: "m"}, Inquiry{Join: "j"}, challenge{Nonce: "n", NeedsKey: true}, credentials{Proof: "p"},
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
		for _, kind := range []any{Hello{}, HelloReply{}, Inquiry{}, Introduction{}, challenge{}, credentials{}} {
			first, second := reflect.New(reflect.TypeOf(kind)).Interface(), reflect.New(reflect.TypeOf(kind)).Interface()
			if ReadFrame(bytes.NewReader(in), first) != nil {
				continue
			}
			var b bytes.Buffer
			if err := errors.Join(WriteFrame(&b, first), ReadFrame(&b, second)); err != nil || !reflect.DeepEqual(first, second) {
				a, _ := json.Marshal(first)
				t.Errorf("%q is read as %s, which becomes %+v (error: %v)", in, a, second, err)
			}
		}
	})
}

// Whatever a peer sends, a probe accepts each complete answer, and sends one question for it.
func FuzzBriefAnswers(f *testing.F) {
	f.Add(packed(Answer{OK: true, Number: 1, Term: 2, Index: 1 << 63}))
	f.Add(append(packed(Answer{Number: 1}), packed(Answer{Number: 1 << 63})...))
	f.Fuzz(func(t *testing.T, in []byte) {
		var got []Answer
		conn := fuzzing.NewConn(in)
		p, l := &Probes{timeout: time.Minute}, &prober{conn: conn, stopAfterFunc: func() bool { return true }}
		for l.conn != nil {
			if b, err := p.exchange(t.Context(), "peer", l, 1); err == nil {
				got = append(got, b)
			}
		}
		questions := conn.Answered(t)
		if len(got) != len(in)/responseBytes || len(questions) != (1+len(got))*probeBytes {
			t.Errorf("%q: %d answers, %d bytes of questions", in, len(got), len(questions))
		}
		for i, b := range got {
			again := packed(b)
			again[0] = in[i*responseBytes] // any value but 0 means true
			if !bytes.Equal(again, in[i*responseBytes:][:responseBytes]) {
				t.Errorf("%q: answer %d is read as %+v", in, i, b)
			}
		}
	})
}
