package peer

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/disk/datadir"
)

// The handshake succeeds or fails depending on the clusters and keys of both sides.
func TestHandshake(t *testing.T) {
	t.Parallel()
	cluster := func(id, key string) datadir.Predecessor { // generations follow the alphabet
		return datadir.Predecessor{Cluster: id, Key: key, Generation: uint64(id[0] - 'a')}
	}
	for name, c := range map[string]struct {
		caller, acceptor []datadir.Predecessor
		refused          string // part of the caller's error; "" if the connection is accepted
		successor        string // the successor of the caller's cluster that the caller learns about
	}{
		"members of one cluster":            {caller: lineage(cluster("c", "k")), acceptor: lineage(cluster("c", "k"))},
		"a caller with a wrong key":         {caller: lineage(cluster("c", "guess")), acceptor: lineage(cluster("c", "k")), refused: ErrNoKey.Error()},
		"a caller without a key":            {caller: lineage(cluster("c", "")), acceptor: lineage(cluster("c", "k")), refused: ErrNoKey.Error()},
		"a new node gets the key":           {caller: lineage(cluster("c", "k"), cluster("b", "l")), acceptor: nil},
		"a member of another cluster":       {caller: lineage(cluster("c", "k")), acceptor: lineage(cluster("d", "m")), refused: "another cluster"},
		"a member of the successor":         {caller: lineage(cluster("c", "k")), acceptor: lineage(cluster("d", "m"), cluster("c", "k")), refused: "has superseded this node", successor: "d"},
		"the successor's successor":         {caller: lineage(cluster("c", "k")), acceptor: lineage(cluster("e", "n"), cluster("d", "m"), cluster("c", "k")), refused: "has superseded this node", successor: "e"},
		"a later restore":                   {caller: lineage(cluster("d", "m"), cluster("c", "k")), acceptor: lineage(cluster("e", "n"), cluster("c", "k")), refused: "has superseded this node", successor: "e"},
		"an earlier restore":                {caller: lineage(cluster("e", "n"), cluster("c", "k")), acceptor: lineage(cluster("d", "m"), cluster("c", "k")), refused: "another cluster"},
		"a later restore with a wrong key":  {caller: lineage(cluster("d", "m"), cluster("c", "k")), acceptor: lineage(cluster("e", "n"), cluster("c", "guess")), refused: "another cluster"},
		"a successor with a wrong key":      {caller: lineage(cluster("c", "k")), acceptor: lineage(cluster("d", "m"), cluster("c", "guess")), refused: "another cluster"},
		"the successor calls an old member": {caller: lineage(cluster("d", "m"), cluster("c", "k")), acceptor: lineage(cluster("c", "k")), refused: "another cluster"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := openPort(t, "a", "1"), openPort(t, "b", "2")
			a.Node.(*fakeNode).lineage, b.Node.(*fakeNode).lineage = c.acceptor, c.caller
			startRaft(a, testHandlers())
			var successor string
			b.OnSuccessor = func(s Succession, _, _ string) { successor = s.Cluster }
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			conn, err := b.connectTo(ctx, streamRPC, "a", a.Addr().String())
			if conn != nil {
				conn.Close()
			}
			if (err == nil) != (c.refused == "") || err != nil && !strings.Contains(err.Error(), c.refused) {
				t.Errorf("got error %v, want %q", err, c.refused)
			}
			if successor != c.successor {
				t.Errorf("the caller learns about successor %q, want %q", successor, c.successor)
			}
			if c.acceptor == nil && a.Node.Identity().KeyOf("c") != "k" {
				t.Error("the new node did not get the key")
			}
		})
	}
}

func lineage(all ...datadir.Predecessor) []datadir.Predecessor { return all }

// A process that answers in the place of a member, and asks for the key as a new node does, gets
// none.
func TestKeyIsSentToNewNodesOnly(t *testing.T) {
	t.Parallel()
	a, b := openPort(t, "a", "1"), openPort(t, "b", "2")
	startRaft(a, testHandlers())
	for _, want := range []error{nil, ErrNoKey} {
		a.Node.(*fakeNode).lineage = nil
		conn, err := b.connectTo(t.Context(), streamRPC, "a", a.Addr().String())
		if conn != nil {
			conn.Close()
		}
		if !errors.Is(err, want) || (a.Node.Identity().KeyOf("c") == "") != (want != nil) {
			t.Errorf("got error %v and key %q, want error %v", err, a.Node.Identity().KeyOf("c"), want)
		}
	}
}

// A caller may know the key because it was a member once. Its hints count only at a node that has asked
// for the key, and they include the caller itself.
func TestOnlyNewNodesTakeHints(t *testing.T) {
	t.Parallel()
	for _, isNew := range []bool{true, false} {
		a, b := openPort(t, "a", "1"), openPort(t, "b", "2")
		if isNew {
			a.Node.(*fakeNode).lineage = nil
		}
		conn, err := net.Dial("tcp", a.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		hello := b.self
		hello.Cluster, hello.To = "c", "a"
		raw, _ := json.Marshal(hello)
		_, err = conn.Write([]byte{StreamLiveness})
		var challenged challenge
		if err := errors.Join(err, exchange(t.Context(), conn, time.Minute, json.RawMessage(raw), &challenged)); err != nil {
			t.Fatal(err)
		}
		challenged.NeedsKey = true // the caller sends the key in any case
		creds, err := b.credentialsFor(challenged, "", StreamLiveness, hello, raw)
		if err := errors.Join(err, exchange(t.Context(), conn, time.Minute, creds, new(HelloReply))); err != nil {
			t.Fatal(err)
		}
		a.Incarnations.mu.Lock()
		_, hasHint := a.Incarnations.Stored.Hints["b"]
		a.Incarnations.mu.Unlock()
		if hasHint != isNew {
			t.Errorf("the node is new: %v; it has a hint about the caller: %v", isNew, hasHint)
		}
	}
}

// A proof from one connection is not valid on another one.
func TestProofsAreNotReplayed(t *testing.T) {
	t.Parallel()
	p := openPort(t, "a", "1")
	h := Hello{Cluster: "c", Member: "b", To: "a"}
	first, err := p.challenge(StreamLiveness, h, []byte("hello"))
	if err != nil {
		t.Fatal(err)
	}
	proof := credentials{Proof: prove("key", byCaller, string(StreamLiveness), "hello", first.Nonce)}
	if _, err := p.authenticate(first, proof, StreamLiveness, h, []byte("hello")); err != nil {
		t.Fatal(err)
	}
	second, _ := p.challenge(StreamLiveness, h, []byte("hello"))
	errorOf := func(_ string, err error) error { return err }
	for name, err := range map[string]error{
		"another challenge":      errorOf(p.authenticate(second, proof, StreamLiveness, h, []byte("hello"))),
		"another kind of stream": errorOf(p.authenticate(first, proof, StreamRaft, h, []byte("hello"))),
		"another hello":          errorOf(p.authenticate(first, proof, StreamLiveness, h, []byte("hullo"))),
		"the acceptor's proof":   errorOf(p.authenticate(first, credentials{Proof: first.Proof}, StreamLiveness, h, []byte("hello"))),
	} {
		if !errors.Is(err, ErrNoKey) {
			t.Errorf("%s: got error %v, want ErrNoKey", name, err)
		}
	}
}
