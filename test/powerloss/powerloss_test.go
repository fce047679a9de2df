package powerloss

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/powerdisk"
)

var (
	wantCuts  = flag.Int("cuts", 0, "run random scenarios until this many power cuts; if 0, run each scenario once")
	firstSeed = flag.Uint64("seed", 1, "random seed; timing still varies between runs")
)

func TestMain(m *testing.M) {
	os.Exit(harness.Test(m))
}

// A tally counts events for the summary logged at the end of a test.
type tally struct {
	mu     sync.Mutex
	counts map[string]int
}

// cutsCounter is the tally key for the total number of power cuts.
const cutsCounter = "cuts"

func (t *tally) add(what string, n int) (sum int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.counts[what] += n
	return t.counts[what]
}

func (t *tally) String() string {
	var lines []string
	for _, what := range slices.Sorted(maps.Keys(t.counts)) {
		lines = append(lines, fmt.Sprintf("%7d %s", t.counts[what], what))
	}
	return strings.Join(lines, "\n")
}

// A testPlan lists the scenarios to run on one cluster after its first start.
type testPlan struct {
	worstCase bool
	scenarios []string
}

// defaultPlans covers every scenario at least once. Scenarios that are meant to catch a missing
// fsync run in worst-case mode.
var defaultPlans = []testPlan{
	{true, []string{"append", "election", "slow leader", "conflict"}},
	{false, []string{"large append", "file growth", "install snapshot", "recover"}},
	{true, []string{"compaction", "failed checkpoint", "kill", "restore"}},
	{false, []string{"snapshot", "segment removal", "start", "new member", "online restore"}},
	{false, []string{"space release", "space reuse", "segment release", "clean stop", "upgrade"}},
	{true, []string{"failed append", "kill in append", "checkpoint", "journal wrap", "truncation"}},
	{true, []string{"new segment", "medium append", "kill in large append", "failed large append"}},
}

func (plan testPlan) run(t *testing.T, seed uint64, tally *tally) {
	c := newCluster(t, seed, tally)
	c.worstCase = plan.worstCase
	run := func(name string, scenario func(*cluster)) {
		t.Log(time.Now().UTC().Format(time.StampMilli), name)
		c.scenario = name
		scenario(c)
		c.deleteLargeValue()
		tally.add("scenarios: "+name, 1)
	}

	run("first start", firstStart)
	for _, name := range plan.scenarios {
		run(name, scenarios[name])
	}

	tally.add("writes that were acknowledged", c.clients.acks)
	tally.add("writes that were not sent or not applied", len(c.clients.outcomes)-c.clients.acks)
}

// Every node must restart without intervention after a power cut. Acknowledged writes and votes
// must survive, and writes that were reported as not applied must not appear.
func TestPowerCuts(t *testing.T) {
	t.Parallel()
	powerdisk.SkipWithoutFUSE(t)
	tally := &tally{counts: map[string]int{}}
	t.Cleanup(func() { t.Logf("\n%v", tally) })

	if *wantCuts > 0 {
		runRandomPlans(t, tally)
		return
	}

	for i, plan := range defaultPlans {
		t.Run(fmt.Sprint("plan ", i+1), func(t *testing.T) {
			t.Parallel()
			plan.run(t, *firstSeed+uint64(i), tally)
		})
	}
}

// runRandomPlans runs all scenarios in random order until the number of cuts set by -cuts is
// reached.
func runRandomPlans(t *testing.T, tally *tally) {
	const scenariosPerPlan = 4
	rng := rand.New(rand.NewPCG(*firstSeed, 1))
	names := slices.Sorted(maps.Keys(scenarios))

	for {
		rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
		for batch := range slices.Chunk(names, scenariosPerPlan) {
			t.Run("random", func(t *testing.T) { testPlan{scenarios: batch}.run(t, rng.Uint64(), tally) })
			if t.Failed() || tally.add(cutsCounter, 0) >= *wantCuts {
				return
			}
		}
	}
}
