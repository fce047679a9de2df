package power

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
const cuts = "cuts"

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
type life struct {
	store       string
	isWorstCase bool
	scenes      []string
}

// defaultPlans covers every scenario at least once. Scenarios that are meant to catch a missing
// fsync run in worst-case mode.
var shortLives = []life{
	{"wal", true, []string{"append", "election", "slow leader", "conflict", "failed fsync", "kill", "restore"}},
	{"wal", false, []string{"large append", "new segment", "install snapshot", "recover"}},
	{"bolt", true, []string{"append", "compaction", "failed fsync"}},
	{"bolt", false, []string{"snapshot", "start", "new member", "online restore"}},
}

func (l life) play(t *testing.T, seed uint64, tally *tally) {
	c := newCluster(t, l.store, seed, tally)
	c.isWorstCase = l.isWorstCase
	play := func(name string, scene func(*cluster)) {
		t.Log(time.Now().UTC().Format(time.StampMilli), name)
		scene(c)
		c.dropLong()
		tally.add(fmt.Sprintf("scenarios with %s: %s", l.store, name), 1)
	}

	play("first start", firstStart)
	for _, name := range l.scenes {
		play(name, scenes[name])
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
		playRandomLives(t, tally)
		return
	}

	for i, l := range shortLives {
		t.Run(l.store, func(t *testing.T) {
			t.Parallel()
			l.play(t, *firstSeed+uint64(i), tally)
		})
	}
}

// runRandomPlans runs all scenarios in random order against both log stores until the number of
// cuts set by -cuts is reached.
func playRandomLives(t *testing.T, tally *tally) {
	const scenesPerLife = 4
	dice := rand.New(rand.NewPCG(*firstSeed, 1))
	names := slices.Sorted(maps.Keys(scenes))

	for {
		dice.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
		for some := range slices.Chunk(names, scenesPerLife) {
			for _, store := range []string{"wal", "bolt"} {
				t.Run(store, func(t *testing.T) { life{store: store, scenes: some}.play(t, dice.Uint64(), tally) })
			}
			if t.Failed() || tally.add(cuts, 0) >= *wantCuts {
				return
			}
		}
	}
}
