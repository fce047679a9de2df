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
	wantCuts  = flag.Int("cuts", 0, "play random scenes until the power was cut this often; 0: play each scene once")
	firstSeed = flag.Uint64("seed", 1, "seed of the random choices; their timing differs between runs")
)

func TestMain(m *testing.M) {
	os.Exit(harness.Test(m))
}

// tally counts what has happened in a test.
type tally struct {
	mu     sync.Mutex
	counts map[string]int
}

// cuts is the name under which a tally counts all cuts.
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

// life is the story of one cluster: its first start, and then some scenes.
type life struct {
	store       string
	isWorstCase bool
	scenes      []string
}

// shortLives have each scene at least once. Those that a missing fsync must fail are worst cases.
var shortLives = []life{
	{"wal", true, []string{"append", "election", "slow leader", "conflict", "failed fsync", "kill", "restore"}},
	{"wal", false, []string{"long append", "new segment", "installation", "recover"}},
	{"bolt", true, []string{"append", "compaction", "failed fsync"}},
	{"bolt", false, []string{"snapshot", "start", "new member", "restore at a node"}},
}

func (l life) play(t *testing.T, seed uint64, tally *tally) {
	c := newCluster(t, l.store, seed, tally)
	c.isWorstCase = l.isWorstCase
	play := func(name string, scene func(*cluster)) {
		t.Log(time.Now().UTC().Format(time.StampMilli), name)
		scene(c)
		c.dropLong()
		tally.add(fmt.Sprintf("scenes with %s: %s", l.store, name), 1)
	}
	play("first start", firstStart)
	for _, name := range l.scenes {
		play(name, scenes[name])
	}
	tally.add("writes that were acknowledged", c.clients.acks)
	tally.add("writes that were not sent or not applied", len(c.clients.outcomes)-c.clients.acks)
}

// After a power cut, every node starts by itself. No acknowledged write and no vote is lost, and no
// write appears that was reported as not applied.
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

// playRandomLives plays all scenes with both log stores in random order, until there were enough cuts.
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
