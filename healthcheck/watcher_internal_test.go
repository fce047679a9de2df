package healthcheck

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"
)

// If a check's response from before a change arrives at the same time as the change, it never
// overrides the change.
func TestOlderResponseNeverOverridesANewerOne(t *testing.T) {
	t.Parallel()
	for range 20_000 {
		var last Report
		w := NewWatcher("127.0.0.1:1", DefaultChecks(), func(o Observation) { last = o.Report })
		before := w.responseCount()
		var both sync.WaitGroup
		both.Go(func() {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.take(Report{Epoch: "new"}, 0)
		})
		both.Go(func() { w.handleCheck(Report{Epoch: "old"}, before, 0) })
		both.Wait()
		if last.Epoch != "new" {
			t.Fatalf("the last observation is %+v, want epoch new", last)
		}
	}
}

// A backend that answers for both paths is being promoted, and counts as a replica for promotionTime.
func TestPromotion(t *testing.T) {
	t.Parallel()
	var replicaStatus int
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == PathReplica {
			w.WriteHeader(replicaStatus)
		}
	}))
	defer s.Close()
	c := DefaultChecks()
	c.Timeout, c.PrimaryPath = time.Minute, PathPrimary
	w := NewWatcher(strings.TrimPrefix(s.URL, "http://"), c, nil)
	w.SetKind(KindLeader)
	check := func(when string, status int, isPrimary bool) {
		t.Helper()
		replicaStatus = status
		if r, err := w.check(t.Context()); err != nil || r.Primary != isPrimary || r.Replica == isPrimary || !r.Ready {
			t.Errorf("%s: got %+v and error %v, want ready, with Primary %t and Replica %t", when, r, err, isPrimary, !isPrimary)
		}
	}
	check("both paths", 200, false)
	check("the promotion has ended", 503, true)
	check("both paths again", 200, false)
	w.promoted = time.Now().Add(-promotionTime)
	check("both paths for promotionTime", 200, true)
}

// A backend that accepts connections, but answers nothing, counts as an application after
// silenceTime. If a node would get TLS, the watcher goes on waiting for an answer.
func TestSilentBackend(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	c := DefaultChecks()
	c.Timeout = time.Minute
	withoutCerts := NewWatcher(ln.Addr().String(), c, nil)
	c.TLS = new(tls.Config)
	withCerts := NewWatcher(ln.Addr().String(), c, nil)
	ctx, cancel := context.WithTimeout(t.Context(), silenceTime+time.Second)
	defer cancel()
	var waiting sync.WaitGroup
	waiting.Go(func() { _, _ = withCerts.check(ctx) })
	if r, err := withoutCerts.check(t.Context()); err != nil || r.Kind != KindPlain || !r.Ready {
		t.Errorf("without certificates: got %+v and error %v, want a ready application", r, err)
	}
	waiting.Wait()
	if withCerts.isIdentified() {
		t.Error("with certificates, a silent backend counts as an application")
	}
}

// A backend of a plain service is down while its certificate is not valid, although it accepts
// connections.
func TestInvalidCertificateInAPlainService(t *testing.T) {
	t.Parallel()
	s := httptest.NewUnstartedServer(http.NotFoundHandler())
	s.Config.ErrorLog = zap.NewStdLog(zap.NewNop())
	s.StartTLS()
	defer s.Close()
	c := DefaultChecks()
	c.Timeout = time.Minute
	if _, err := NewProber(s.URL, c).Poll(t.Context()); !isBadCertificate(err) {
		t.Errorf("Poll: got error %v, want an error about the certificate", err)
	}
	c.TLS = s.Client().Transport.(*http.Transport).TLSClientConfig
	if r, err := NewProber(s.URL, c).Poll(t.Context()); err != nil || r.Kind != KindPlain || !r.Ready {
		t.Errorf("with a valid certificate: %+v and error %v, want a plain service that is ready", r, err)
	}
}
