package main_test

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// A script can start a cluster in the background, use it and shut it down.
func TestDetach(t *testing.T) {
	t.Parallel()
	p := notStarted(t)

	var out, errs string
	code := 1
	for i := 0; i < 5 && code != 0; i++ { // retry in case another test grabs one of the ports
		p.Offset = harness.LauncherOffset(t)
		out, errs, code = p.Ask("--detach") // blocks until the background process closes stdout and stderr
		if code != 0 && !strings.Contains(errs, "in use") {
			break
		}
	}
	if code != 0 || errs != "" || !strings.Contains(out, "3 nodes are ready after") || strings.Contains(out, "Ctrl-C") {
		t.Fatalf("--detach: got exit %d, stdout %q, stderr %q, want exit 0, 3 ready nodes, no hint at Ctrl-C and an empty stderr", code, out, errs)
	}
	t.Cleanup(func() { p.Ask("down") })
	if out, errs, code := p.Ask("wait"); code != 0 || !strings.Contains(out, "is the leader in term") {
		t.Errorf("wait: got exit %d, stdout %q, stderr %q, want exit 0 and the leader", code, out, errs)
	}

	raw, _, _ := p.Ask("status", "--json")
	var s struct{ Dir string }
	if err := json.Unmarshal([]byte(raw), &s); err != nil {
		t.Fatal(err)
	}
	pids := pidsOf(t, p)
	p.Ask("kill", "n2")
	harness.Until(t, "the kill to appear in the event log", func() bool {
		log, _ := os.ReadFile(filepath.Join(s.Dir, "logs", "dengine-up.log"))
		return strings.Contains(string(log), "n2 was killed by `dengine-up kill n2`")
	})

	if out, errs, code := p.Ask("down"); code != 0 {
		t.Errorf("down: got exit %d, stdout %q, stderr %q, want exit 0", code, out, errs)
	}
	wantNothingLeft(t, p, pids)
}

// A lock held by the calling script must be released when the script exits, even though the cluster
// keeps running.
func TestDetachKeepsNoDescriptor(t *testing.T) {
	t.Parallel()
	p := notStarted(t)
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()

	cmd := p.Command("--detach", "--nodes", "1")
	cmd.ExtraFiles = []*os.File{writer, writer, nil, writer}
	out, err := cmd.CombinedOutput()
	writer.Close()
	if err != nil {
		t.Fatalf("--detach: %v: %s", err, out)
	}
	defer p.Ask("down")

	if err := reader.SetReadDeadline(time.Now().Add(harness.Patience)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(reader); err != nil {
		t.Errorf("reading the inherited pipe: got %v, want EOF", err)
	}
}

func TestRestoreFromStdinMakesCopy(t *testing.T) {
	t.Parallel()
	const backup = `{"dengine_backup":1,"keys":1,"lineage":[{"cluster":"production","key":"production-key"}]}
{"key":"colour","value":"blue"}`
	dir := t.TempDir()
	p := notStarted(t)
	cmd := p.Command("--detach", "--nodes", "1", "--data-dir", dir, "--restore", "-")
	cmd.Stdin = strings.NewReader(backup)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("--restore -: %v: %s", err, out)
	}
	defer p.Ask("down")

	identity, err := os.ReadFile(filepath.Join(dir, "n1", "node.json"))
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(string(identity), "production") {
		t.Errorf("node.json = %s, want no trace of the original cluster", identity)
	}
}

func TestDetachedStartThatFails(t *testing.T) {
	t.Parallel()
	p := notStarted(t)
	out, errs, code := p.Ask("--detach", "--node-arg=--bogus")
	if code != 1 || out != "" || strings.Count(errs, "dengine-up: ") != 1 {
		t.Errorf("--detach with an unknown flag for the nodes: got exit %d, stdout %q, stderr %q, want exit 1 and one error, on stderr only", code, out, errs)
	}
	wantNothingLeft(t, p, nil)
}

// If the cluster is stopped before it becomes ready, --detach must fail so that the calling script
// does not carry on.
func TestDetachedStartThatIsEnded(t *testing.T) {
	t.Parallel()
	p := notStarted(t)
	starting := make(chan int)
	go func() {
		_, _, code := p.Ask("--detach", "--node-cmd=sleep 1h")
		starting <- code
	}()

	harness.Until(t, "down to stop the cluster", func() bool {
		out, _, _ := p.Ask("down")
		return out == "cluster stopped\n"
	})

	if code := <-starting; code != 1 {
		t.Errorf("--detach: exit code = %d, want 1", code)
	}
	wantNothingLeft(t, p, nil)
}

// The network fault commands only accept node names. See TestJSONOutputAndExitCodes for a cluster
// without relays.
func TestNetworkFaults(t *testing.T) {
	t.Parallel()
	harness.RequireAddress(t, "127.0.0.2")
	p := harness.Up(t, "--faults")

	for args, says := range map[string]string{
		"partition":       "usage: partition NAME…",
		"partition lb":    "lb is the balancer",
		"partition n1 n9": `"n9"`,
		"slow n1 --by 0s": "must be greater than 0",
	} {
		if out, errs, code := p.Ask(strings.Fields(args)...); code != 1 || out != "" || !strings.Contains(errs, says) {
			t.Errorf("%s: got exit %d, stdout %q, stderr %q, want exit 1 and %q on stderr only", args, code, out, errs, says)
		}
	}

	if out, _, code := p.Ask("slow", "n1", "n2", "--by", "20ms"); code != 0 || !strings.HasPrefix(out, "each round trip to n1 and n2 takes 20ms longer\n") {
		t.Errorf("slow: got exit %d, %q, want exit 0 and 20ms more for n1 and n2", code, out)
	}
	if out, _, _ := p.Ask("status"); !strings.Contains(out, "each round trip to n2 takes 20 ms longer") {
		t.Errorf("status: got %q, want 20 ms more for each round trip to n2", out)
	}
	if out, _, code := p.Ask("heal"); code != 0 || strings.Contains(fmt.Sprint(p.Ask("status")), "longer") {
		t.Errorf("heal: got exit %d, %q, want exit 0 and no delay in the status afterwards", code, out)
	}
}
