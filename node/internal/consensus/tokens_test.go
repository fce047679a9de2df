package consensus_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/consensus/recovery"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
)

const secretValue = "hunter2"

// withTokens gives every node a tokens file and an admin port.
func withTokens(t *testing.T) func(*engine.Config) {
	t.Helper()
	file, _ := clustertest.TokensFile(t, "ops read: write: admin")
	return func(cfg *engine.Config) {
		cfg.Tokens = file
		cfg.AdminListen = harness.FreePorts(t, 1)[0]
	}
}

// startProtected starts the first n of total nodes as a cluster that requires tokens and has the key
// "secret". The others are configured to join, without a tokens file.
func startProtected(t *testing.T, n, total int) *cluster {
	t.Helper()
	c := newCluster(t, total, withTokens(t))
	for i := range total {
		if i >= n {
			c.Configs[i].Tokens = ""
			continue
		}
		c.Configs[i].FutureMembers = c.Configs[i].InitialCluster[n:]
		c.Configs[i].InitialCluster = c.Configs[i].InitialCluster[:n]
		c.Start(i)
	}

	c.Put(c.Leader(), "secret", secretValue)
	c.waitForMark(true)
	return c
}

// waitForMark waits until all running nodes agree on whether the cluster requires tokens.
func (c *cluster) waitForMark(want bool) {
	c.T.Helper()
	for _, i := range c.Others(-1) {
		harness.Until(c.T, c.Configs[i].Name+" to apply the change", func() bool { return c.Nodes[i].Status().RequiresTokens == want })
	}
}

func (c *cluster) restartWithoutTokens(i int) {
	c.T.Helper()
	c.Stop(i)
	c.Configs[i].Tokens = ""
	c.Start(i)
}

// A probe is a request by a client without a token.
type probe struct{ method, url, body string }

// dataProbes returns a request for each way to read or change the data through node i's ports.
func (c *cluster) dataProbes(i int) []probe {
	adminURL := "http://" + c.Configs[i].AdminListen
	return []probe{
		{"GET", c.API(i, "/kv/secret"), ""},
		{"GET", c.API(i, "/kv/secret?wait=1m"), ""},
		{"GET", c.API(i, "/kv?prefix="), ""},
		{"POST", c.API(i, "/kv/get"), `{"keys":["secret"]}`},
		{"PUT", c.API(i, "/kv/secret"), "overwritten"},
		{"DELETE", c.API(i, "/kv/secret"), ""},
		{"POST", c.API(i, "/kv/txn"), `{"then":[{"delete":"secret"}]}`},
		{"POST", c.API(i, "/kv/batch"), `{"writes":[{"delete":"secret","idempotency_key":"k"}]}`},
		{"GET", adminURL + "/backup", ""},
		{"GET", adminURL + "/backup?stale=true", ""},
		{"DELETE", adminURL + "/members/n1", ""},
	}
}

func (c *cluster) send(p probe) (harness.Response, error) {
	return harness.Do(c.Client, p.method, p.url, p.body, "Content-Type: application/json")
}

func wantLackOfTokens(t *testing.T, p probe, resp harness.Response, err error) {
	t.Helper()
	switch {
	case err != nil:
		t.Errorf("%s %s: %v", p.method, p.url, err)
	case resp.Status != http.StatusServiceUnavailable || !strings.Contains(resp.Body, healthcheck.ReasonLacksTokens):
		t.Errorf("%s %s = %d %.200q, want 503 with %q", p.method, p.url, resp.Status, resp.Body, healthcheck.ReasonLacksTokens)
	}
}

// wantClosed checks that node i is unready, says why, and serves no data on its ports.
func (c *cluster) wantClosed(i int) {
	c.T.Helper()
	harness.Until(c.T, "the node to say that it lacks tokens", func() bool {
		return strings.Contains(c.Role(i, "").Reason, healthcheck.ReasonLacksTokens)
	})
	for _, path := range []string{"/readyz", "/primary", "/replica", "/replica?max_lag=1000000"} {
		if resp := c.Do("GET", c.Health(i, path), ""); resp.Status != http.StatusServiceUnavailable {
			c.T.Errorf("%s: status = %d, want 503", path, resp.Status)
		}
	}

	more := []probe{{"GET", c.API(i, "/kv/secret?consistency=eventual"), ""}, {"GET", c.API(i, "/dengine/probe"), ""}}
	for _, p := range append(c.dataProbes(i), more...) {
		resp, err := c.send(p)
		wantLackOfTokens(c.T, p, resp, err)
	}
}

// wantSocketsWork checks that the owner of node i's directory can write, read and take a backup.
func (c *cluster) wantSocketsWork(i int) {
	c.T.Helper()
	dir := c.Configs[i].DataDir
	client := &http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext:       func(ctx context.Context, _, _ string) (net.Conn, error) { return admin.Dial(ctx, dir, admin.KVSocket) },
	}}

	if resp := must(harness.Do(client, "PUT", "http://localhost/kv/owner", "1"))(c.T); resp.Status != http.StatusOK {
		c.T.Errorf("write on the socket = %d %s, want 200", resp.Status, resp.Body)
	}
	if resp := must(harness.Do(client, "GET", "http://localhost/kv?prefix=", ""))(c.T); !strings.Contains(resp.Body, secretValue) {
		c.T.Errorf("list on the socket = %d %s, want the secret", resp.Status, resp.Body)
	}

	saved := must(admin.NewClient(dir, nil).Backup(c.T.Context(), false))(c.T)
	defer saved.Close()
	if !bytes.Contains(must(io.ReadAll(saved))(c.T), []byte(secretValue)) {
		c.T.Error("the backup lacks the secret")
	}
}

func (c *cluster) wantSecret(i int) {
	c.T.Helper()
	if got := c.Get(i, "secret", clustertest.Linearizable); got != (clustertest.Result{Value: secretValue}) {
		c.T.Errorf("secret = %+v, want %q", got, secretValue)
	}
}

func TestNodeAddedWithoutTokensServesOnlyItsOwner(t *testing.T) {
	t.Parallel()
	c := startProtected(t, 1, 2)
	c.Start(1)

	c.wantClosed(1)
	c.wantSocketsWork(1)
	c.wantSecret(0)
}

func TestVoterWithoutTokensRefusesLeadership(t *testing.T) {
	t.Parallel()
	c := startProtected(t, 3, 3)
	leader := c.Leader()
	follower := c.Others(leader)[0]
	c.restartWithoutTokens(follower)
	c.wantClosed(follower)

	err := c.Nodes[leader].Group.TransferLeadership(t.Context(), c.Configs[follower].Name)
	if err == nil || !strings.Contains(err.Error(), healthcheck.ReasonLacksTokens) {
		t.Errorf("transfer: error = %v, want %q", err, healthcheck.ReasonLacksTokens)
	}

	// Its vote still counts.
	c.Stop(leader)
	c.Put(c.waitForPrimary(c.Others(follower)[0]), "after", "1")
}

func (c *cluster) waitForPrimary(i int) int {
	c.T.Helper()
	harness.Until(c.T, c.Configs[i].Name+" to become primary", func() bool { return c.Nodes[i].Group.Report().Primary })
	return i
}

// No other node can be elected, so the cluster would be stuck if this one did not pass its log on.
func TestVoterWithoutTokensHandsOverItsLongerLog(t *testing.T) {
	t.Parallel()
	c := startProtected(t, 3, 3)
	leader := c.Leader()
	behind := c.Others(leader)[0]
	c.Stop(behind)
	c.Put(leader, "late", "1")
	c.StopAll()

	c.restartWithoutTokens(leader)
	c.Start(behind)
	c.waitForPrimary(behind)
	if got := c.Get(behind, "late", clustertest.Linearizable); got != (clustertest.Result{Value: "1"}) {
		t.Errorf(`late = %+v, want "1"`, got)
	}
}

func TestSoleNodeWithoutTokensServesOnlyItsOwner(t *testing.T) {
	t.Parallel()
	c := startProtected(t, 1, 1)
	c.restartWithoutTokens(0)

	c.wantSocketsWork(0)
	c.wantClosed(0)
	if resp := c.Do("POST", c.API(0, "/dengine/session"), "", "Dengine-Session: new"); resp.Code() != "out_of_service" {
		t.Errorf("opening a session = %d %s, want out_of_service", resp.Status, resp.Body)
	}
}

// Nobody can renew a key, as in any other outage.
func TestKeysDoNotExpireWhileNoNodeHasTokens(t *testing.T) {
	t.Parallel()
	c := startProtected(t, 1, 1)
	c.restartWithoutTokens(0)

	owner := c.Nodes[0].ForOwner()
	must(owner.Do(t.Context(), engine.Write{Key: []byte("lease"), TTL: 300 * time.Millisecond}))(t)
	clustertest.Never(t, time.Second, "the key expired", func() bool { return c.GetAt(owner, "lease", clustertest.Linearizable).Err != nil })
}

func TestRestartedNodeKnowsThatItLacksTokensWithoutALeader(t *testing.T) {
	t.Parallel()
	for _, source := range []string{"log", "snapshot"} {
		t.Run(source, func(t *testing.T) {
			t.Parallel()
			c := startProtected(t, 2, 2)
			if source == "snapshot" {
				failOn(t, c.Nodes[0].Group.TakeSnapshot())
			}
			c.StopAll()

			c.Configs[0].ReadTimeout = 10 * time.Millisecond
			c.restartWithoutTokens(0)
			c.wantClosed(0)
		})
	}
}

// The node has the log and knows the leader, so it could forward writes and take a stale backup.
func TestJoiningNodeServesNothingBeforeItAppliesTheMark(t *testing.T) {
	t.Parallel()
	c := startProtected(t, 1, 2)
	c.Stop(0)
	c.Start(1)
	release := c.Nodes[1].Group.HoldApply()
	defer release()
	c.Start(0)
	harness.Until(t, "the node to receive the log", func() bool {
		r := c.Nodes[1].Group.Report()
		return r.Role == healthcheck.RoleLearner && r.Leader.ID != "" && len(r.Members) == 2
	})

	probes := c.dataProbes(1)
	checks := make(chan func(), len(probes))
	for _, p := range probes {
		go func() {
			resp, err := c.send(p)
			checks <- func() { wantLackOfTokens(t, p, resp, err) }
		}()
	}
	clustertest.Never(t, 300*time.Millisecond, "the secret was changed", func() bool {
		return c.Get(0, "secret", clustertest.Linearizable).Value != secretValue
	})

	release()
	for range probes {
		harness.Receive(t, "a response", checks)()
	}
	c.wantSecret(0)
}

// Its log could end after some of the data but before the mark.
func TestNodeThatHasNotReceivedItsAdmissionRefusesStaleBackupsToClients(t *testing.T) {
	t.Parallel()
	c := startProtected(t, 1, 2)
	c.Stop(0)
	stalled := make(chan struct{})
	defer close(stalled)
	var group *consensus.Group
	c.Configs[1].BeforeDiskWrite = func(int) error {
		if group.Term() > 0 {
			<-stalled
		}
		return nil
	}
	c.Start(1)
	group = c.Nodes[1].Group
	c.Start(0)
	harness.Until(t, "raft to start", func() bool { return group.Check(consensus.InService) == nil })

	resp := c.Do("GET", "http://"+c.Configs[1].AdminListen+"/backup?stale=true", "")
	if !strings.Contains(resp.Body, "cannot tell whether its cluster requires tokens") {
		t.Errorf("stale backup = %d %.200q, want a refusal", resp.Status, resp.Body)
	}
}

func TestOpenLongPollEndsWhenItsNodeLearnsOfTheMark(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	etag := c.Do("PUT", c.API(0, "/kv/secret"), secretValue).Header.Get("ETag")
	p := probe{"GET", c.API(0, "/kv/secret?wait=1m"), ""}
	done := make(chan bool, 1)
	go func() {
		resp, err := harness.Do(c.Client, p.method, p.url, "", "If-None-Match: "+etag)
		wantLackOfTokens(t, p, resp, err)
		done <- true
	}()
	clustertest.Never(t, 200*time.Millisecond, "the poll ended early", func() bool { return len(done) > 0 })

	must(c.Nodes[0].Group.CommitAsLeader(t.Context(), &kv.Command{Op: kv.OpTokens, Required: true}))(t)
	harness.Receive(t, "the poll to end", done)
}

func TestOpenStreamEndsWhenItsNodeLearnsOfTheMark(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	req := must(http.NewRequestWithContext(t.Context(), "GET", c.API(0, "/kv?prefix="), nil))(t)
	req.Header.Set("Accept", "text/event-stream")
	resp, err := c.Client.Do(req)
	failOn(t, err)
	defer resp.Body.Close()
	for lines := bufio.NewScanner(resp.Body); lines.Scan() && !strings.Contains(lines.Text(), "confirmed_ms"); {
	}

	group := c.Nodes[0].Group
	must(group.CommitAsLeader(t.Context(), &kv.Command{Op: kv.OpTokens, Required: true}))(t)
	must(group.Commit(t.Context(), &kv.Command{Op: kv.OpPut, Key: []byte("secret"), Value: []byte(secretValue)}, nil))(t)

	if events := must(io.ReadAll(resp.Body))(t); bytes.Contains(events, []byte(secretValue)) {
		t.Errorf("the stream contains the secret:\n%s", events)
	}
}

func TestTokensAreRequiredOnlyOnceEveryMemberHasThem(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.Put(c.Leader(), "secret", secretValue)
	addTokens := withTokens(t)
	restart := func(i int) {
		c.Stop(i)
		addTokens(&c.Configs[i])
		c.Start(i)
	}

	restart(0)
	c.Leader()
	restart(1)
	c.Leader()
	c.makeLeader(0)
	isMarked := func() bool { return c.Nodes[0].Group.RequiresTokens() }
	clustertest.Never(t, 600*time.Millisecond, "tokens are required although n3 has none", isMarked)
	if resp := c.Do("GET", c.API(2, "/kv/secret"), ""); resp.Status != http.StatusOK {
		t.Errorf("read through n3 = %d %s, want 200", resp.Status, resp.Body)
	}

	c.Stop(2)
	clustertest.Never(t, 600*time.Millisecond, "tokens are required although n3 is down", isMarked)

	restart(2)
	c.waitForMark(true)
}

func TestTokensAreTurnedOffOnlyOnceEveryMemberSaysSo(t *testing.T) {
	t.Parallel()
	c := startProtected(t, 2, 2)
	c.Configs[0].NoTokens = true
	c.restartWithoutTokens(0)
	c.restartWithoutTokens(1)
	c.waitForPrimary(0)
	if resp := c.Do("GET", c.API(0, "/kv/secret"), ""); resp.Status != http.StatusOK {
		t.Errorf("read through n1 = %d %s, want 200", resp.Status, resp.Body)
	}
	clustertest.Never(t, 600*time.Millisecond, "tokens were turned off although n2 has not agreed", func() bool {
		return !c.Nodes[0].Group.RequiresTokens()
	})

	c.Configs[1].NoTokens = true
	c.restartWithoutTokens(1)
	c.waitForMark(false)

	// The log still contains the entry that required tokens.
	c.StopAll()
	for i := range c.Configs {
		c.Configs[i].NoTokens = false
		c.Start(i)
		if err := c.Nodes[i].Group.CheckTokens(); err != nil {
			t.Errorf("after a restart without no-tokens: %v", err)
		}
	}
	c.wantSecret(c.Leader())
}

func TestTokensAndNoTokensContradictEachOther(t *testing.T) {
	t.Parallel()
	cfg := clustertest.SingleNodeConfig(t)
	cfg.Tokens, cfg.NoTokens = "tokens", true
	if err := cfg.Validate(); err == nil || !strings.Contains(err.Error(), "no-tokens") {
		t.Errorf("Validate() = %v, want an error about no-tokens", err)
	}
}

func TestOnlyACopyStopsRequiringTokens(t *testing.T) {
	t.Parallel()
	original := startProtected(t, 1, 1)
	binary := original.backup(0)
	original.StopAll()

	type restoreFunc func(c *cluster, saved []byte) error
	offline := func(restore func(context.Context, engine.Config, io.Reader, *zap.Logger) (recovery.Restored, error)) restoreFunc {
		return func(c *cluster, saved []byte) error {
			_, err := restore(c.T.Context(), c.Configs[0], bytes.NewReader(saved), nil)
			c.Start(0)
			return err
		}
	}
	online := func(query string) restoreFunc {
		return func(c *cluster, saved []byte) error {
			c.Start(0)
			c.Start(1)
			dir := c.Configs[0].DataDir
			return errors.Join(os.WriteFile(filepath.Join(dir, admin.BackupFile), saved, 0o600),
				admin.NewClient(dir, nil).Do(c.T.Context(), http.MethodPost, admin.PathRestore+query, nil))
		}
	}

	for format, saved := range map[string][]byte{"binary": binary, "JSON": []byte(toJSON(t, binary))} {
		for name, tt := range map[string]struct {
			restore restoreFunc
			want    bool
		}{
			"supersede":        {offline(recovery.Restore), true},
			"copy":             {offline(recovery.RestoreCopy), false},
			"supersede online": {online("?supersede"), true},
			"copy online":      {online("?copy"), false},
		} {
			t.Run(format+" "+name, func(t *testing.T) {
				t.Parallel()
				c := newCluster(t, 2, func(cfg *engine.Config) { cfg.InitialClusterState = "" })
				failOn(t, tt.restore(c, saved))
				c.wantAnonymousRead(0, !tt.want)
			})
		}
	}

	t.Run("recover", func(t *testing.T) {
		survivor := must(recovery.OpenSurvivor(original.Configs[0], nil))(t)
		must(survivor.Recover(t.Context()))(t)
		failOn(t, survivor.Close())
		original.restartWithoutTokens(0)
		original.wantAnonymousRead(0, false)
	})
}

// wantAnonymousRead checks whether node i, once it has caught up, gives the secret to anyone.
func (c *cluster) wantAnonymousRead(i int, want bool) {
	c.T.Helper()
	harness.Receive(c.T, "the node to catch up", c.Nodes[i].Group.CaughtUp())
	if resp := c.Do("GET", c.API(i, "/kv/secret"), ""); strings.Contains(resp.Body, secretValue) != want {
		c.T.Errorf("read without a token = %d %s, want success: %t", resp.Status, resp.Body, want)
	}
}
