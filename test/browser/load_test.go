package browser

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/dengine/dengine/test/harness"
)

// startLoad runs the load that the page suggests, and waits until the page shows it.
func startLoad(t *testing.T, b *browser, up *harness.Launcher) {
	t.Helper()
	b.waitForText("#hint", "^To start a load, run ")
	startCommand(t, up, b.text("#hint code"))
	b.waitForText(".node.leader", `[1-9][\d,]* writes/s`)
}

func TestPageExplainsWhereRequestsGo(t *testing.T) {
	t.Parallel()
	b, up := openCluster(t)
	b.waitForText("#routing", "^Clients connect to "+regexp.QuoteMeta(apiURL(up))+`\. Writes go to the leader, and reads to all nodes\.$`)
	b.screenshot("idle")

	startLoad(t, b, up)
	leader := b.waitForNewLeader("none")
	for _, name := range []string{"n1", "n2", "n3"} {
		writes := "0"
		if name == leader {
			writes = `[1-9][\d,]*`
		}
		b.waitForText(card(name)+" .activity", `^[1-9][\d,]* reads/s, `+writes+` writes/s$`)
	}
}

func TestSuggestedLoadAsksForTokenAndRefusalsAreShown(t *testing.T) {
	t.Parallel()
	const secret = "dng_for_this_test"
	line := fmt.Sprintf("clients sha256:%x read: write:\n", sha256.Sum256([]byte(secret)))
	tokens := filepath.Join(t.TempDir(), "tokens")
	if err := os.WriteFile(tokens, []byte(line), 0o600); err != nil {
		t.Fatal(err)
	}
	b, up := openCluster(t, "--node-arg=--tokens="+tokens)

	// The user forgets to replace the placeholder.
	b.waitForText("#hint code", "^DENGINE_TOKEN=YOUR-SECRET ")
	command := b.text("#hint code")
	startCommand(t, up, command)
	b.waitForText("#subline", `\d requests were refused in the last 10 s, most recently with status 401`)
	b.waitForText(".legend", `reads\s+0\s+writes\s+0\s+failed\s+0\s+refused\s+[1-9]`)
	b.wantNoText("#nodes", `[1-9][\d,]* (reads|writes)/s`)

	run(t, up, "kill", "leader")
	b.waitForText("#failover-text", `There was no leader for .*\d requests were refused`)
	b.wantNoText("header", "No request failed")
	b.screenshot("refused")

	startCommand(t, up, strings.Replace(command, "YOUR-SECRET", secret, 1))
	b.waitForText(".node.leader", `[1-9][\d,]* writes/s`)
}

func TestLagIsShownOnlyForComparableReports(t *testing.T) {
	t.Parallel()
	b, _ := openCluster(t)

	b.waitFor(`(parse => !!(JSON.parse = text => {
		const state = parse(text);
		for (const node of state.nodes ?? []) {
			node.applied = node.leads ? 9000 : window.applied ?? 8998;
			node.lag = 9000 - node.applied;
		}
		state.log_rate = 500;
		state.polled &&= !window.unpolled;
		return state;
	}))(JSON.parse)`)
	const follower = ".node:not(.leader)"
	b.waitForText(follower, "Log index 8,998, up to date")

	b.waitFor(`!!(window.applied = 8700)`)
	b.waitForText(follower, "Log index 8,700, 300 behind")

	b.waitFor(`window.unpolled = true`)
	b.waitForText(follower, `Log index 8,700\n`)
}

func TestFailoverFigureOutlastsCharts(t *testing.T) {
	t.Parallel()
	b, up := openCluster(t)
	startLoad(t, b, up)

	run(t, up, "pause", "leader")
	b.waitForText("#failover-text", "took over .* The slowest write took .* No request failed")
	figure := b.text("#failover-figure")
	_, details, _ := strings.Cut(b.text("#failover-text"), "ago).")

	// Move the balancer's messages on by six minutes, which drops all the samples so far. The balancer's
	// side is tested in virtual time, in package livepage.
	b.waitFor(`(parse => !!(JSON.parse = text => {
		const state = parse(text);
		state.at += 360000;
		if (state.sample) state.sample.at += 360000;
		return state;
	}))(JSON.parse)`)
	b.waitForText("#failover-text", `\(6 min ago\)\.`+regexp.QuoteMeta(details)+"$")
	b.waitFor(`!document.querySelector("svg .mark")`)
	if got := b.text("#failover-figure"); got != figure {
		t.Errorf("figure after six minutes = %q, want %q", got, figure)
	}
}

func TestOutageShowsFailingRequestsAndRemedy(t *testing.T) {
	t.Parallel()
	for name, killed := range map[string]int{"two nodes": 2, "all nodes": 3} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b, up := openCluster(t)
			startLoad(t, b, up)

			// An earlier failover must not speak for the outage.
			first := b.waitForNewLeader("none")
			run(t, up, "kill", first)
			leader := b.waitForNewLeader(first)
			b.waitForText("#failover-text", "No request failed")

			run(t, up, "kill", "follower")
			if killed == 3 {
				run(t, up, "kill", leader)
			}
			b.waitForText("#failover-text", `^Requests are failing\. So far, \d`)
			b.waitForText("#subline", fmt.Sprintf("^%d of 3 voters (is|are) running", 3-killed))
			b.wantNoText("header", "No request failed")
			b.screenshot("outage of " + name)

			b.waitFor(`!sessionStorage.clear()`)
			b.do(chromedp.Reload())
			b.waitForText("#hint", "For buttons that kill and pause nodes")
			b.waitForText("#failover-text", "^Requests are failing")

			// Following the advice ends the outage.
			for range killed - 1 {
				b.waitForText("#advice", `^To bring n\d back, run `)
				command := b.text("#advice code")
				if out, err := up.Shell(command).CombinedOutput(); err != nil {
					t.Fatalf("%s: %v\n%s", command, err, out)
				}
				b.waitFor(fmt.Sprintf(`document.querySelector("#advice code").textContent !== %q`, command))
			}
			b.waitForText("#failover-text", "There was no leader for")
			b.wantNoText("header", "No request failed|are failing")
		})
	}
}
