package e2e

import (
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/test/harness"
)

// A slowRead is a read whose first attempt stalls for the maximum long poll duration.
type slowRead struct {
	target     string
	aborts     bool // drop the connection afterwards instead of returning 304
	wantStatus int  // 200 means that the proxy retried the read
}

// TestProxiesExtendTimeoutOnlyForLongPolls checks that a proxy gives a long poll its full time, without
// giving up its retries or waiting as long for other reads. It takes 25 s but is idle, so all
// proxies run side by side, regardless of -parallel.
func TestProxiesExtendTimeoutOnlyForLongPolls(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("waits for the longest long poll")
	}
	var proxies sync.WaitGroup
	for _, proxy := range proxyConfigs {
		proxies.Go(func() { t.Run(proxy.Name, func(t *testing.T) { checkLongPollTimeouts(t, proxy) }) })
	}
	proxies.Wait()
}

func checkLongPollTimeouts(t *testing.T, proxy proxyConfig) {
	proxy.skipIfMissing(t)
	wait := "wait=" + protocol.MaxWait.String()
	reads := []slowRead{
		{target: "/kv/unchanged?" + wait, wantStatus: http.StatusNotModified},
		{target: "/kv?prefix=a&" + wait + "&limit=1", wantStatus: http.StatusNotModified},
	}
	if proxy.tuned || proxy.retriesWrites {
		reads = append(reads,
			slowRead{target: "/kv/node-dies?" + wait, aborts: true, wantStatus: http.StatusOK},
			slowRead{target: "/kv/node-hangs", wantStatus: http.StatusOK},
		)
	}

	c := harness.Prepare(t, harness.Options{NoLB: true}) // only used to allocate ports
	startSlowNodes(t, c, reads)
	frontend := "http://" + proxy.Start(t, c, repoRoot)
	waitForResponse(c, http.MethodGet, frontend+"/ready", "", http.StatusOK, "")

	// Without keep-alive, the client never retries a request itself.
	client := &http.Client{Timeout: harness.WaitTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	var requests sync.WaitGroup
	for _, read := range reads {
		requests.Go(func() {
			status, _, err := doRequest(client, http.MethodGet, frontend+read.target)
			if err != nil || status != read.wantStatus {
				t.Errorf("GET %s: status = %d (%v), want %d", read.target, status, err, read.wantStatus)
			}
		})
	}
	requests.Wait()
}

// startSlowNodes replaces c's nodes with servers that delay the first attempt of each of the reads,
// and respond to all other requests immediately with 200.
func startSlowNodes(t *testing.T, c *harness.Cluster, reads []slowRead) {
	t.Helper()
	var pending sync.Map
	for _, read := range reads {
		pending.Store(read.target, read)
	}

	for _, p := range c.Nodes {
		serve(t, p.Health, func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Dengine-Node", p.Name) })
		serve(t, p.HTTP, func(w http.ResponseWriter, r *http.Request) {
			read, ok := pending.LoadAndDelete(r.RequestURI)
			if !ok {
				return
			}
			select {
			case <-time.After(protocol.MaxWait):
			case <-r.Context().Done():
			}
			if read.(slowRead).aborts {
				panic(http.ErrAbortHandler)
			}
			w.WriteHeader(http.StatusNotModified)
		})
	}
}
