package node_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/test/harness"
	"github.com/prometheus/client_golang/prometheus"
)

// single opens a cluster of one node, which is enough for an example.
func single() (n *node.Node, end func()) {
	dir, err := os.MkdirTemp("", "dengine")
	if err != nil {
		log.Fatal(err)
	}
	cfg := node.DefaultConfig()
	cfg.ID, cfg.DataDir = "n1", dir
	cfg.RaftListen = "127.0.0.1:0"                                       // a free port, because no other node connects to this one
	cfg.InitialCluster = []node.Member{{ID: "n1", Raft: "n1.test:9081"}} // in a larger cluster, each node lists all nodes
	if n, err = node.Open(cfg, nil); err == nil {
		err = n.WaitReady(context.Background())
	}
	if err != nil {
		log.Fatal(err)
	}
	return n, func() {
		if err := errors.Join(n.Close(), os.RemoveAll(dir)); err != nil {
			log.Fatal(err)
		}
	}
}

func Example() {
	dir, err := os.MkdirTemp("", "dengine")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	cfg := node.DefaultConfig()
	cfg.ID, cfg.DataDir = "n1", dir
	cfg.RaftListen = "127.0.0.1:0"                                       // a free port, because no other node connects to this one
	cfg.InitialCluster = []node.Member{{ID: "n1", Raft: "n1.test:9081"}} // in a larger cluster, each node lists all nodes
	n, err := node.Open(cfg, nil)
	if err != nil {
		log.Fatal(err)
	}
	defer n.Close()

	ctx := context.Background()
	if err := n.WaitReady(ctx); err != nil {
		log.Fatal(err)
	}
	if _, err := n.Put(ctx, []byte("greeting"), []byte("hello"), node.Condition{}); err != nil {
		log.Fatal(err) // node.ErrNotApplied: the write was not executed; node.ErrUnknown: it may have been
	}
	v, err := n.Get(ctx, []byte("greeting"), node.ReadOptions{})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", v.Value)
	// Output: hello
}

// A counter: if another client has changed the value since the read, try again.
func ExampleNode_Put() {
	n, end := single()
	defer end()
	ctx, key := context.Background(), []byte("visits")
	visit := func() error {
		for {
			v, err := n.Get(ctx, key, node.ReadOptions{})
			if err != nil {
				return err
			}
			unchanged := node.IfAbsent()
			if v.Found {
				unchanged = node.IfMatch(v.ETag)
			}
			res, err := n.Put(ctx, key, append(slices.Clone(v.Value), '|'), unchanged)
			if err != nil || !res.Failed {
				return err
			}
		}
	}
	for range 3 {
		if err := visit(); err != nil {
			log.Fatal(err)
		}
	}
	v, err := n.Get(ctx, key, node.ReadOptions{})
	fmt.Printf("%s %v\n", v.Value, err)
	// Output: ||| <nil>
}

// A client that has received no response sends its request again. The cluster executes it once.
func ExampleNode_Do() {
	n, end := single()
	defer end()
	order := node.Write{
		Key: []byte("orders/7"), Value: []byte("3 apples"),
		Identity: node.Identity{Key: []byte("7f3a")}, // chosen by the client, different for each request
	}
	for range 2 {
		res, err := n.Do(context.Background(), order)
		fmt.Println(res.Writes, res.Replayed, err)
	}
	// Output:
	// 1 false <nil>
	// 1 true <nil>
}

// If the new value depends on the old one, a retry has another value, and the cluster would reject its idempotency key
// (ErrKeyReused). Instead, the value itself lists the requests that it includes.
func ExampleIdentity_counter() {
	n, end := single()
	defer end()
	type counter struct {
		Total  int
		Latest []string // requests that Total includes, as many as clients may retry
	}
	ctx, key := context.Background(), []byte("visits")
	count := func(request string) (total int, err error) {
		for {
			old, err := n.Get(ctx, key, node.ReadOptions{})
			if err != nil {
				return 0, err
			}
			var c counter
			unchanged := node.IfAbsent()
			if old.Found {
				unchanged = node.IfMatch(old.ETag)
				if err := json.Unmarshal(old.Value, &c); err != nil {
					return 0, err
				}
			}
			if slices.Contains(c.Latest, request) {
				return c.Total, nil
			}
			c.Total++
			c.Latest = append(c.Latest[max(0, len(c.Latest)-99):], request)
			value, err := json.Marshal(c)
			if err != nil {
				return 0, err
			}
			if res, err := n.Put(ctx, key, value, unchanged); err != nil || !res.Failed {
				return c.Total, err
			}
		}
	}
	for _, request := range []string{"a", "b", "b"} {
		fmt.Println(count(request))
	}
	// Output:
	// 1 <nil>
	// 2 <nil>
	// 2 <nil>
}

// A cluster of one node grows to two nodes while it serves requests. A third node joins in the same way.
func ExampleNode_AddMember() {
	dir, err := os.MkdirTemp("", "dengine")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	addrs := harness.FreePorts(&lasting{}, 2) // for example 10.0.0.1:9081 and 10.0.0.2:9081
	members := []node.Member{{ID: "n1", Raft: addrs[0]}, {ID: "n2", Raft: addrs[1]}}
	open := func(id string, listed []node.Member) *node.Node {
		cfg := node.DefaultConfig()
		cfg.ID, cfg.DataDir, cfg.InitialCluster = id, filepath.Join(dir, id), listed
		n, err := node.Open(cfg, nil)
		if err == nil {
			err = n.WaitReady(context.Background())
		}
		if err != nil {
			log.Fatal(err)
		}
		return n
	}

	n1 := open("n1", members[:1])
	defer n1.Close()
	if err := n1.AddMember(context.Background(), "n2"); err != nil {
		log.Fatal(err)
	}
	n2 := open("n2", members) // the list has a member that n2 can ask to join
	defer n2.Close()

	votes := func(m healthcheck.Member) bool { return m.ID == "n2" && m.Voter }
	for r := n1.Report(); !slices.ContainsFunc(r.Members, votes); r = n1.Report() {
		<-n1.Changed(r.Epoch)
	}
	fmt.Println("n2 has all data, and votes")
	// Output: n2 has all data, and votes
}

// lasting keeps the ports of an example reserved until the tests end.
type lasting struct{ harness.T }

func (*lasting) Helper()        {}
func (*lasting) Cleanup(func()) {}

func ExampleBatch() {
	n, end := single()
	defer end()
	b := n.NewBatch()
	for _, name := range []string{"ann", "bob", "ann"} {
		if err := b.Add(node.Write{Key: []byte("users/" + name), Cond: node.IfAbsent()}); err != nil {
			log.Fatal(err) // node.ErrBatchFull: execute the batch, and continue with the same one
		}
	}
	for i, o := range b.Do(context.Background()) {
		fmt.Println(i, o.Err, o.Failed)
	}
	// Output:
	// 0 <nil> false
	// 1 <nil> false
	// 2 <nil> true
}

// Several reads share one wait. All of them see the writes that were acknowledged before the call of Reader.
func ExampleNode_Reader() {
	n, end := single()
	defer end()
	ctx := context.Background()
	if _, err := n.Put(ctx, []byte("a"), []byte("1"), node.Condition{}); err != nil {
		log.Fatal(err)
	}
	r, err := n.Reader(ctx, node.ReadOptions{Level: node.Linearizable})
	if err != nil {
		log.Fatal(err)
	}
	for _, key := range []string{"a", "b"} {
		v := r.Get([]byte(key))
		fmt.Printf("%s %q %v\n", key, v.Value, v.Found)
	}
	// Output:
	// a "1" true
	// b "" false
}

// A program adds the node's metrics to its own registry.
func ExampleNode_Collect() {
	n, end := single()
	defer end()
	registry := prometheus.NewRegistry()
	prometheus.WrapRegistererWith(prometheus.Labels{"node": "n1"}, registry).MustRegister(n)

	families, err := registry.Gather()
	if err != nil {
		log.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() == "dengine_node_leader" {
			fmt.Println(f.GetMetric()[0].GetLabel()[0].GetValue(), f.GetMetric()[0].GetGauge().GetValue())
		}
	}
	// Output: n1 1
}
