package benchmark

import (
	"encoding/json"
	"fmt"
	"math"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"time"

	"github.com/dengine/dengine/test/stats"
)

// A Target specifies the acceptable range for a metric, either in absolute terms or relative to a
// baseline.
type Target struct {
	Name     string // shown in reports
	Subject  Key
	Metric   Metric
	Baseline Key     // if set, the bounds apply to the ratio of Subject to Baseline
	AtLeast  float64 // zero means no lower bound
	AtMost   float64 // zero means no upper bound
}

// A Verdict is the result of checking the measurements against a Target.
type Verdict struct {
	Name        string  `json:"what"`
	Connections int     `json:"connections,omitempty"`
	Metric      Metric  `json:"figure"`
	Ratio       bool    `json:"ratio"`                         // the values are relative to a baseline
	Median      float64 `json:"median"`                        // median of the per-round values
	PerCPU      float64 `json:"median_per_cpu_time,omitempty"` // median ratio for the PerCPU metric
	Lowest      float64 `json:"lowest"`
	Highest     float64 `json:"highest"`
	Rounds      int     `json:"rounds"`
	AtLeast     float64 `json:"at_least,omitempty"`
	AtMost      float64 `json:"at_most,omitempty"`
	Met         bool    `json:"met"` // always true if there are no bounds
}

// Evaluate checks the recorded samples against targets, skipping any target that was not measured.
func (r *Recorder) Evaluate(targets []Target) []Verdict {
	var verdicts []Verdict
	for _, target := range targets {
		values := r.values(target)
		if len(values) == 0 {
			continue
		}

		v := Verdict{
			Name: target.Name, Connections: target.Subject.Connections, Metric: target.Metric, Ratio: target.Baseline != Key{},
			Median: stats.Quantile(values, 0.5), Lowest: stats.Quantile(values, 0), Highest: stats.Quantile(values, 1),
			Rounds: len(values), AtLeast: target.AtLeast, AtMost: target.AtMost,
		}
		if v.Ratio && target.Metric == PerSecond {
			target.Metric = PerCPU
			v.PerCPU = stats.Quantile(r.values(target), 0.5)
		}
		v.Met = v.Median >= target.AtLeast && (target.AtMost == 0 || v.Median <= target.AtMost)
		verdicts = append(verdicts, v)
	}
	return verdicts
}

// values returns the target's value in each round. Ratios are computed within a round so that a
// temporary slowdown of the machine affects both sides.
func (r *Recorder) values(target Target) []float64 {
	subject := r.find(target.Subject)
	if subject == nil {
		return nil
	}

	var out []float64
	for _, sample := range subject.rounds {
		v := sample.get(target.Metric)
		if target.Baseline != (Key{}) {
			v /= r.metric(target.Baseline, sample.round, target.Metric)
		}
		if !math.IsNaN(v) && !math.IsInf(v, 0) {
			out = append(out, round3(v))
		}
	}
	return out
}

// metric returns the value recorded for k in the given round, or NaN if there is none.
func (r *Recorder) metric(k Key, round int, m Metric) float64 {
	if s, ok := r.Find(round, k); ok {
		return s.get(m)
	}
	return math.NaN()
}

// A Result is the output of one benchmark run. It is stored as JSON.
type Result struct {
	Date     time.Time         `json:"date"`
	Command  string            `json:"command"`
	Machine  Machine           `json:"machine"`
	Versions map[string]string `json:"versions,omitempty"` // versions of the competing systems
	Seconds  int               `json:"seconds"`            // duration of each measurement
	Ratios   []Verdict         `json:"ratios"`
	Rows     []Row             `json:"rows"`
	Problems []string          `json:"problems,omitempty"` // errors from failed measurements
	Missing  []string          `json:"absent,omitempty"`   // programs skipped because they are not installed
}

// ReadResult reads a Result from a file written by stats.Save.
func ReadResult(file string) (r Result, err error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return r, err
	}
	if err := json.Unmarshal(b, &r); err != nil {
		return r, fmt.Errorf("%s: %w", file, err)
	}
	return r, nil
}

// Provenance returns a Markdown note that says how the results were obtained and what could not be
// measured.
func (r Result) Provenance() string {
	out := fmt.Sprintf("`%s`. %s.\n", r.Command, r.Machine.Caption(r.Date.Format(time.DateOnly)))
	for _, what := range r.Missing {
		out += "\n**Not measured:** " + what + "\n"
	}
	if len(r.Problems) > 0 {
		out += fmt.Sprintf("\n**Failed measurements: %d.** The JSON file has the reasons.\n", len(r.Problems))
	}
	return out
}

// Machine describes the machine that ran the measurements. Unknown fields are empty.
type Machine struct {
	CPU      string `json:"cpu"`
	Cores    int    `json:"cores"`
	Kernel   string `json:"kernel"`
	Go       string `json:"go"`
	Revision string `json:"revision"` // last commit that changed the code
}

// Caption returns a one-line summary of the revision, date and hardware.
func (m Machine) Caption(date string) string {
	return fmt.Sprintf("Revision %s, %s, %d cores (%s)", m.Revision, date, m.Cores, m.CPU)
}

// CurrentMachine describes the machine that the program is running on.
func CurrentMachine() Machine {
	return Machine{
		CPU: cpuModel(), Cores: runtime.NumCPU(), Go: runtime.Version(),
		Kernel:   firstLine(os.ReadFile("/proc/sys/kernel/osrelease")),
		Revision: revision(),
	}
}

// revision returns the last commit that changed the code, with a "-dirty" suffix if there are
// uncommitted changes. It ignores results and docs, so a long benchmark can be run and committed in
// stages without changing the revision.
func revision() string {
	git := func(args ...string) ([]byte, error) {
		pathspec := []string{"--", ":/", ":(top,exclude)bench/results", ":(top,exclude)*.md"}
		return exec.Command("git", append(args, pathspec...)...).Output()
	}

	rev := firstLine(git("log", "-1", "--abbrev=12", "--format=%h"))
	changes, err := git("status", "--porcelain", "--untracked-files=no")
	if rev != "" && (err != nil || len(changes) > 0) {
		rev += "-dirty"
	}
	return rev
}

func firstLine(b []byte, err error) string {
	if err != nil {
		return ""
	}
	line, _, _ := strings.Cut(string(b), "\n")
	return line
}
