package node_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"mime/multipart"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/node/nodetest"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
)

// A slow transaction eventually commits, even though blind writes keep changing the key it reads.
func TestBlindWritesDoNotStarveTransaction(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("skipping load test in short mode")
	}

	c := nodetest.Start(t, func(*node.Node) {})
	ctx, cancel := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	defer writers.Wait()
	defer cancel()

	var added atomic.Int64
	progress := make(chan struct{})
	for i := range 6 {
		writers.Go(func() {
			for ctx.Err() == nil {
				if err := addVisit(c, i); err != nil {
					t.Error(err)
					return
				}
				added.Add(1)
				select {
				case progress <- struct{}{}:
				default:
				}
			}
		})
	}
	harness.Receive(t, "the first write", progress)

	collected := 0
	for _, n := range c.Nodes {
		count := 0
		collect := func(tx *node.Tx) error {
			text, _ := tx.Get("visits")
			count, _ = strconv.Atoi(text)
			// Stall until a write conflicts with this run. The timeout fires if writes are being
			// held.
			select {
			case <-progress:
			case <-time.After(50 * time.Millisecond):
			}
			tx.Delete("visits")
			return nil
		}
		harness.Eventually(t, "a commit on "+n.Name(), func() error { return n.Update(ctx, collect) })
		collected += count
	}

	cancel()
	writers.Wait()
	remaining, _ := strconv.Atoi(send(t, "GET", c.URL+"/kv/visits?raw").Body)
	if got := int64(collected + remaining); got != added.Load() {
		t.Errorf("counted %d increments in total, want the %d that were acknowledged", got, added.Load())
	}
}

// addVisit increments the visit counter. The first three writers call a node directly, and the rest
// go through the balancer.
func addVisit(c *nodetest.Cluster, writer int) error {
	if writer < len(c.Nodes) {
		return c.Nodes[writer].Update(context.Background(), func(tx *node.Tx) error {
			tx.Add("visits", 1)
			return nil
		})
	}

	resp, err := harness.Do(httpClient, "POST", c.URL+"/kv/txn", `{"then":[{"add":"visits","by":1}]}`)
	if err != nil {
		return err
	}
	if resp.Status != http.StatusOK {
		return fmt.Errorf("incrementing through the balancer: status = %d, want 200; body: %s", resp.Status, resp.Body)
	}
	return nil
}

// startWithBalancer starts a single node behind a balancer. It returns the URLs of the balancer and
// the node's health port.
func startWithBalancer(t *testing.T, setup func(*node.Node)) (lbURL, healthURL string) {
	t.Helper()
	ports := harness.FreePorts(t, 3)
	m := node.Member{ID: "n1", Raft: ports[0], HTTP: ports[1], Health: ports[2]}
	n, err := node.Open(node.Config{ID: m.ID, DataDir: t.TempDir(), InitialCluster: []node.Member{m}, KVAPI: true}, setup)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })

	return startBalancer(t, m), "http://" + m.Health
}

// startBalancer starts a balancer in front of the given nodes and returns its URL.
func startBalancer(t *testing.T, members ...node.Member) string {
	t.Helper()
	cfg := lb.DefaultConfig()
	cfg.Listen = "127.0.0.1:0"
	cfg.AdminListen = "127.0.0.1:0"
	cfg.HoldTimeout = harness.WaitTimeout
	cfg.Backends = nil
	for _, m := range members {
		cfg.Backends = append(cfg.Backends, lb.Backend{ID: m.ID, HTTP: m.HTTP, Health: m.Health})
	}

	balancer, err := lb.New(cfg, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}

	done := make(chan error, 1)
	go func() { done <- balancer.Run(t.Context()) }()
	t.Cleanup(func() { _ = harness.Receive(t, "the balancer to stop", done) })
	return "http://" + balancer.Addr()
}

// A stored response is freed once the balancer reports that it was delivered, instead of being
// retained for a minute.
func TestNodeFreesStoredResponseAfterDelivery(t *testing.T) {
	t.Parallel()
	lbURL, healthURL := startWithBalancer(t, func(n *node.Node) {
		n.HandleTx("POST /long", func(_ *node.Tx, w http.ResponseWriter, _ *http.Request) {
			fmt.Fprint(w, strings.Repeat("x", 60_000))
		})
	})
	freed := func() bool {
		return strings.Contains(send(t, "GET", healthURL+"/metrics").Body, `table_fill_ratio{table="session_responses"} 0`+"\n")
	}
	var checks []string
	for i := range 200 {
		checks = append(checks, fmt.Sprintf(`{"key":"missing/%d","exists":true}`, i))
	}

	for path, body := range map[string]string{
		"/long":   "",
		"/kv/txn": `{"if":[` + strings.Join(checks, ",") + `],"then":[{"delete":"a"}]}`,
	} {
		// Retry, because the first request may arrive before the log entry that enables freeing
		// responses.
		harness.Eventually(t, "the node to free the response to "+path, func() error {
			resp, err := harness.Do(httpClient, "POST", lbURL+path, body)
			if err != nil {
				return err
			}
			if len(resp.Body) < 1000 {
				return fmt.Errorf("response = %d %q, want a body of at least 1000 bytes", resp.Status, resp.Body)
			}
			if !harness.Within(10*time.Second, freed) {
				return errors.New("the response is still stored")
			}
			return nil
		})
	}
}

func TestDeduplicationIgnoresMultipartBoundary(t *testing.T) {
	t.Parallel()
	_, url := startNode(t, node.Config{}, setupCounter)
	post := func(item string) harness.Response {
		var body bytes.Buffer
		form := multipart.NewWriter(&body) // chooses a random boundary
		_ = form.WriteField("item", item)  // writing to a buffer cannot fail
		_ = form.Close()
		resp, err := harness.Do(httpClient, "POST", url+"/count", body.String(),
			"Content-Type: "+form.FormDataContentType(), "Idempotency-Key: order-1")
		if err != nil {
			t.Fatal(err)
		}
		return resp
	}

	post("book")
	retry := post("book")
	wantBody(t, "retry with the same form", retry, "1")
	wantHeader(t, "retry with the same form", retry, "Idempotency-Replayed", "true")

	different := post("boot")
	wantCode(t, "retry with a different form", different, "idempotency_key_reused")
	wantHeader(t, "retry with a different form", different, "Dengine-Outcome", "unknown")
}
