package benchmark

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/stats"
)

// Results holds a benchmark's rounds, grouped by revision. The revision that was measured last comes last.
type Results []*Revision

// A Revision holds the rounds that measured the same code on the same machine.
type Revision struct {
	Origin
	Versions map[string]string `json:"versions,omitempty"` // of the other programs
	Series   []*Series         `json:"series"`
}

// A Series holds the repetitions of one measurement.
type Series struct {
	Key
	Count  int                  `json:"count"`
	Values map[Metric][]float64 `json:"values"`
}

// A Figure summarises one metric of a Series. Count is zero if it has not been measured.
type Figure struct {
	Median  float64
	Lowest  float64
	Highest float64
	Mean    float64
	Count   int
	Origin  Origin
}

// Read returns the named benchmark's results from dir. They are empty if it has never been run.
func Read(dir, name string) (r Results, err error) {
	file := filepath.Join(dir, name+".json")
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, &r); err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return r, nil
}

// Keys returns the keys of all measurements, sorted by workload, system, endpoint and connections.
func (r Results) Keys() (keys []Key) {
	for _, rev := range r {
		for _, s := range rev.Series {
			keys = append(keys, s.Key)
		}
	}
	slices.SortFunc(keys, func(a, b Key) int {
		return cmp.Or(cmp.Compare(a.Workload, b.Workload), cmp.Compare(strings.ToLower(a.System), strings.ToLower(b.System)),
			cmp.Compare(a.Endpoint, b.Endpoint), a.Connections-b.Connections)
	})
	return slices.Compact(keys)
}

// Figure summarises a metric over all the rounds of the latest revision that measured k.
func (r Results) Figure(k Key, m Metric) Figure {
	for _, rev := range slices.Backward(r) {
		s := rev.find(k)
		if s == nil {
			continue
		}

		v := slices.Sorted(slices.Values(s.Values[m]))
		n := len(v)
		if n == 0 {
			return Figure{}
		}

		f := Figure{Median: (v[(n-1)/2] + v[n/2]) / 2, Lowest: v[0], Highest: v[n-1], Count: s.Count, Origin: rev.Origin}
		for _, value := range v {
			f.Mean += value
		}
		f.Mean /= float64(n)
		return f
	}
	return Figure{}
}

// Summarize returns the results of rounds that are not stored.
func Summarize(rounds ...*Round) Results {
	rev := new(Revision)
	for _, round := range rounds {
		rev.add(round)
	}
	return Results{rev}
}

func (rev *Revision) find(k Key) *Series {
	if i := slices.IndexFunc(rev.Series, func(s *Series) bool { return s.Key == k }); i >= 0 {
		return rev.Series[i]
	}
	return nil
}

func (rev *Revision) add(round *Round) {
	for _, rec := range round.records {
		s := rev.find(rec.key)
		if s == nil {
			s = &Series{Key: rec.key, Values: map[Metric][]float64{}}
			rev.Series = append(rev.Series, s)
		}
		s.Count++
		for m, v := range rec.values {
			s.Values[m] = append(s.Values[m], math.Round(1000*v)/1000) // further digits are just noise
		}
	}
}

// A Run is one invocation of a benchmark.
type Run struct {
	Versions map[string]string // of the other programs, to be filled in by the caller

	t         harness.T
	dir, name string
	origin    Origin
	revision  *Revision
	measured  map[Key]bool
}

// NewRun returns a Run that adds its rounds to the named benchmark's results in dir. The working
// directory must be the root of the repository. If dir is empty, the Run stores nothing and drops
// no round.
func NewRun(t harness.T, dir, name string) *Run {
	t.Helper()
	origin, err := currentOrigin(".")
	if err != nil && dir != "" {
		t.Fatal(err)
	}
	return &Run{
		Versions: map[string]string{}, t: t, dir: dir, name: name, origin: origin,
		revision: &Revision{Origin: origin}, measured: map[Key]bool{},
	}
}

// Add stores a round immediately, so that it survives an interrupted run.
func (r *Run) Add(round *Round) {
	r.t.Helper()
	if p, ok := r.t.(interface{ Halted() bool }); ok && p.Halted() { // the servers were stopped during the round
		return
	}
	if round.busy > MaxBusy && r.dir != "" {
		r.t.Logf("*** ROUND DROPPED: other processes used %.0f%% of the CPU; STORE=0 shows the figures anyway", 100*round.busy)
		return
	}
	for _, rec := range round.records {
		r.measured[rec.key] = true
	}
	if r.dir == "" || len(round.records) == 0 {
		r.revision.add(round)
		return
	}

	all, err := Read(r.dir, r.name)
	if err != nil {
		r.t.Fatal(err)
	}
	rev := new(Revision)
	if i := slices.IndexFunc(all, func(rev *Revision) bool { return rev.sameAs(r.origin) }); i >= 0 {
		rev = all[i]
		all = slices.Delete(all, i, i+1)
	}

	versions := map[string]string{}
	maps.Copy(versions, rev.Versions)
	maps.Copy(versions, r.Versions)
	rev.Origin, rev.Versions = r.origin, versions
	rev.add(round)
	r.revision = rev
	if err := stats.Save(filepath.Join(r.dir, r.name+".json"), append(all, rev)); err != nil {
		r.t.Fatal(err)
	}
}

// Results returns what this run has measured, including the rounds that earlier runs stored for the
// same measurements and revision.
func (r *Run) Results() Results {
	series := slices.DeleteFunc(slices.Clone(r.revision.Series), func(s *Series) bool { return !r.measured[s.Key] })
	return Results{{Origin: r.origin, Series: series}}
}
