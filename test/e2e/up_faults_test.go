package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// Partitioning and then killing the leader must not cause client errors or lost writes. A client on
// the isolated side of the partition is told that there is no leader.
func TestLocalClusterHidesLeaderFailuresFromClients(t *testing.T) {
	t.Parallel()
	harness.RequireAddress(t, "127.0.0.2")
	u := startUpCluster(t, "--faults")
	u.runExample("write")

	load := u.Command("load", "--json", "--rate", "200")
	var loadOutput harness.Buffer
	load.Stdout, load.Stderr = &loadOutput, &loadOutput
	if err := load.Start(); err != nil {
		t.Fatal(err)
	}
	harness.Until(t, "a second of load", func() bool { return strings.Contains(loadOutput.String(), "requests") })

	out := u.run("partition leader")
	partitionRE := regexp.MustCompile(
		`^(n\d) is cut off from .*, the balancer and all clients\nto connect from that side, use (\S+)\n`,
	)
	m := partitionRE.FindStringSubmatch(out)
	if m == nil {
		t.Fatalf("'dengine-up partition leader' printed %q, want the isolated node's name and address", out)
	}
	u.WaitForLine(m[1] + ` was cut off by .dengine-up partition leader.; (n\d is the leader|no leader yet)`)

	harness.Eventually(t, "the isolated node to report no_leader", func() error {
		if got := u.sh("curl -s -m 5 " + m[2] + "/kv/username || true"); !strings.Contains(got, "no_leader") {
			return fmt.Errorf("the response is %s", got)
		}
		return nil
	})
	if got := u.sh("curl -s '" + m[2] + "/kv/username?consistency=eventual'"); !strings.Contains(got, "alice") {
		t.Errorf("eventually consistent read from %s = %s, want alice", m[1], got)
	}
	if got := u.runExample("write"); !strings.Contains(got, "200 OK") {
		t.Errorf("write through the balancer during the partition: got %s, want 200 OK", got)
	}

	u.run("heal")
	harness.Eventually(t, "the node to serve again", func() error {
		if got := u.run("status"); strings.Contains(got, "not ready") || strings.Contains(got, "cut off") {
			return errors.New(got)
		}
		return nil
	})

	u.run("kill leader")
	u.WaitForLine(`n\d was killed by .dengine-up kill \w+.; (n\d is the leader|no leader yet)`)
	harness.Eventually(t, "the load to report the killed leader", func() error {
		if !strings.Contains(loadOutput.String(), "killed (SIGKILL)") {
			return fmt.Errorf("%s", loadOutput.String())
		}
		return nil
	})

	if err := load.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	if err := load.Wait(); err != nil {
		t.Errorf("dengine-up load failed: %v\n%s", err, loadOutput.String())
	}

	lines := strings.Split(strings.TrimSpace(loadOutput.String()), "\n")
	var total struct {
		Requests, Errors int
		Writes           struct{ Acknowledged, Lost, Doubled int }
	}
	if err := json.Unmarshal([]byte(lines[len(lines)-1]), &total); err != nil {
		t.Fatalf("parsing the output of 'dengine-up load': %v\n%s", err, loadOutput.String())
	}
	if total.Errors > 0 {
		t.Errorf("failed requests = %d, want 0:\n%s", total.Errors, loadOutput.String())
	}
	if total.Writes.Acknowledged == 0 {
		t.Error("no writes were acknowledged")
	}
	if total.Writes.Lost > 0 {
		t.Errorf("lost writes = %d, want 0", total.Writes.Lost)
	}
	if total.Writes.Doubled > 0 {
		t.Errorf("duplicated writes = %d, want 0", total.Writes.Doubled)
	}
	u.Down()
}

func TestReplacedNodeIsNotReportedAsCaughtUpWhileCutOff(t *testing.T) {
	t.Parallel()
	harness.RequireAddress(t, "127.0.0.2")
	u := startUpCluster(t, "--faults")
	u.run("partition n3")

	out := u.run("replace n3")

	if !strings.Contains(out, "it is cut off") {
		t.Errorf("replace printed %q, want it to say that the node is cut off", out)
	}
	if strings.Contains(out, "has caught up") {
		t.Errorf("replace printed %q, want no claim that the node has caught up", out)
	}
	u.Down()
}

// The demo must show that no requests fail and no writes are lost behind dengine-lb.
func TestDemoCommandReportsNoFailedRequests(t *testing.T) {
	t.Parallel()
	out, err := harness.NewLauncher(t, harness.Programs(t)).Command("demo", "--kills", "1").CombinedOutput()
	if err != nil {
		t.Fatalf("dengine-up demo failed: %v\n%s", err, out)
	}

	for _, line := range []string{
		`n\d was killed by .dengine-up kill \w+.; (n\d is the leader|no leader yet)`,
		`failed +0\b.*`,
		`acknowledged writes lost +0\b.*`,
		`applied twice +0\b.*`,
	} {
		if !regexp.MustCompile(`(?m)` + line).Match(out) {
			t.Errorf("demo output does not match %q:\n%s", line, out)
		}
	}
}
