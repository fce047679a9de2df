package peer

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/disk/datadir"
)

func TestHandshakeVerifiesClusterIDAndSecretKey(t *testing.T) {
	t.Parallel()
	// Generations increase with the cluster ID in alphabetical order.
	cluster := func(id, key string) datadir.Predecessor {
		return datadir.Predecessor{Cluster: id, Key: key, Generation: uint64(id[0] - 'a')}
	}

	for name, tt := range map[string]struct {
		caller, acceptor []datadir.Predecessor
		wantErr          string // substring of the caller's error, or empty for success
		successor        string // ID of the successor reported to the caller, if any
	}{
		"same cluster": {
			caller:   lineage(cluster("c", "k")),
			acceptor: lineage(cluster("c", "k")),
		},
		"caller has the wrong key": {
			caller:   lineage(cluster("c", "guess")),
			acceptor: lineage(cluster("c", "k")),
			wantErr:  ErrKeyNotProven.Error(),
		},
		"caller has no key": {
			caller:   lineage(cluster("c", "")),
			acceptor: lineage(cluster("c", "k")),
			wantErr:  ErrKeyNotProven.Error(),
		},
		"new node receives the key": {
			caller:   lineage(cluster("c", "k"), cluster("b", "l")),
			acceptor: nil,
		},
		"unrelated clusters": {
			caller:   lineage(cluster("c", "k")),
			acceptor: lineage(cluster("d", "m")),
			wantErr:  "another cluster",
		},
		"acceptor is the successor": {
			caller:    lineage(cluster("c", "k")),
			acceptor:  lineage(cluster("d", "m"), cluster("c", "k")),
			wantErr:   "has superseded this node",
			successor: "d",
		},
		"acceptor is two generations ahead": {
			caller:    lineage(cluster("c", "k")),
			acceptor:  lineage(cluster("e", "n"), cluster("d", "m"), cluster("c", "k")),
			wantErr:   "has superseded this node",
			successor: "e",
		},
		"acceptor was restored later": {
			caller:    lineage(cluster("d", "m"), cluster("c", "k")),
			acceptor:  lineage(cluster("e", "n"), cluster("c", "k")),
			wantErr:   "has superseded this node",
			successor: "e",
		},
		"acceptor was restored earlier": {
			caller:   lineage(cluster("e", "n"), cluster("c", "k")),
			acceptor: lineage(cluster("d", "m"), cluster("c", "k")),
			wantErr:  "another cluster",
		},
		"later restore has the wrong key": {
			caller:   lineage(cluster("d", "m"), cluster("c", "k")),
			acceptor: lineage(cluster("e", "n"), cluster("c", "guess")),
			wantErr:  "another cluster",
		},
		"successor has the wrong key": {
			caller:   lineage(cluster("c", "k")),
			acceptor: lineage(cluster("d", "m"), cluster("c", "guess")),
			wantErr:  "another cluster",
		},
		"successor calls an old member": {
			caller:   lineage(cluster("d", "m"), cluster("c", "k")),
			acceptor: lineage(cluster("c", "k")),
			wantErr:  "another cluster",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b := openPort(t, "a", "1"), openPort(t, "b", "2")
			a.Node.(*fakeNode).lineage, b.Node.(*fakeNode).lineage = tt.acceptor, tt.caller
			startRaft(a, testHandlers())
			var successor string
			b.OnSuccessor = func(s Succession, _, _ string) { successor = s.Cluster }

			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			conn, err := b.connectTo(ctx, streamRPC, "a", a.Addr().String())
			if conn != nil {
				conn.Close()
			}

			if tt.wantErr != "" {
				wantErrorContaining(t, "handshake", err, tt.wantErr)
			} else if err != nil {
				t.Errorf("handshake failed: %v", err)
			}
			if successor != tt.successor {
				t.Errorf("the dialling node was told that its cluster is superseded by %q, want %q", successor, tt.successor)
			}
			if tt.acceptor == nil && a.Node.Identity().KeyFor("c") != "k" {
				t.Error("the new node did not receive the cluster key")
			}
		})
	}
}

func lineage(all ...datadir.Predecessor) []datadir.Predecessor { return all }

// A process that takes over a known member's address must not be able to obtain the key by posing
// as a new node.
func TestClusterSecretIsSentOnlyToNewNodes(t *testing.T) {
	t.Parallel()
	a, b := openPort(t, "a", "1"), openPort(t, "b", "2")
	startRaft(a, testHandlers())

	for _, want := range []error{nil, ErrKeyNotProven} {
		a.Node.(*fakeNode).lineage = nil
		conn, err := b.connectTo(t.Context(), streamRPC, "a", a.Addr().String())
		if conn != nil {
			conn.Close()
		}

		if !errors.Is(err, want) {
			t.Errorf("handshake error = %v, want %v", err, want)
		}
		if gotKey, wantKey := a.Node.Identity().KeyFor("c") != "", want == nil; gotKey != wantKey {
			t.Errorf("cluster key: received by the server = %v, want %v", gotKey, wantKey)
		}
	}
}

// A caller that knows the key may be a former member, so a node should only accept incarnation
// hints if it asked for the key. The hints include one for the caller itself.
func TestOnlyNewNodesTrustUnverifiedReportsOfRestarts(t *testing.T) {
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
		var chal challenge
		if err := errors.Join(err, exchange(t.Context(), conn, time.Minute, json.RawMessage(raw), &chal)); err != nil {
			t.Fatal(err)
		}

		chal.NeedsKey = true // send the key even if it was not requested
		creds, err := b.credentialsFor(chal, "", StreamLiveness, hello, raw)
		if err := errors.Join(err, exchange(t.Context(), conn, time.Minute, creds, new(HelloReply))); err != nil {
			t.Fatal(err)
		}

		a.Incarnations.mu.Lock()
		_, hasHint := a.Incarnations.Stored.Hints["b"]
		a.Incarnations.mu.Unlock()
		if hasHint != isNew {
			t.Errorf("unverified restart history: stored = %v, want %v (only new nodes should store it)", hasHint, isNew)
		}
	}
}

// A proof from one connection must not be valid on another.
func TestHandshakeCredentialsCannotBeReplayed(t *testing.T) {
	t.Parallel()
	p := openPort(t, "a", "1")
	h := Hello{Cluster: "c", Member: "b", To: "a"}
	first, err := p.challenge(StreamLiveness, h, []byte("hello"))
	if err != nil {
		t.Fatal(err)
	}
	proof := credentials{Proof: prove("key", callerProof, string(StreamLiveness), "hello", first.Nonce)}
	if _, err := p.authenticate(first, proof, StreamLiveness, h, []byte("hello")); err != nil {
		t.Fatal(err)
	}

	second, _ := p.challenge(StreamLiveness, h, []byte("hello"))
	errOnly := func(_ string, err error) error { return err }
	for name, err := range map[string]error{
		"different challenge":   errOnly(p.authenticate(second, proof, StreamLiveness, h, []byte("hello"))),
		"different stream kind": errOnly(p.authenticate(first, proof, StreamRaft, h, []byte("hello"))),
		"different hello":       errOnly(p.authenticate(first, proof, StreamLiveness, h, []byte("hullo"))),
		"reflected proof":       errOnly(p.authenticate(first, credentials{Proof: first.Proof}, StreamLiveness, h, []byte("hello"))),
	} {
		if !errors.Is(err, ErrKeyNotProven) {
			t.Errorf("%s: authenticate error = %v, want ErrKeyNotProven", name, err)
		}
	}
}
