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

// Promise is a limit for one figure, or for the ratio of the same figure in two measurements.
type Promise struct {
	What    string // for people
	Of      Key
	Figure  Figure
	To      Key     // if set, the limit is for the figure of Of divided by that of To
	AtLeast float64 // 0: no limit
	AtMost  float64 // 0: no limit
}

// Verdict is the result of comparing a promise with the measurements.
type Verdict struct {
	What        string  `json:"what"`
	Connections int     `json:"connections,omitempty"`
	Figure      Figure  `json:"figure"`
	Ratio       bool    `json:"ratio"`                         // the values are ratios, not figures
	Median      float64 `json:"median"`                        // of all rounds; each ratio is from one round
	PerCPU      float64 `json:"median_per_cpu_time,omitempty"` // the ratio of the figure PerCPU
	Lowest      float64 `json:"lowest"`
	Highest     float64 `json:"highest"`
	Rounds      int     `json:"rounds"`
	AtLeast     float64 `json:"at_least,omitempty"`
	AtMost      float64 `json:"at_most,omitempty"`
	Met         bool    `json:"met"` // also true if there is no limit
}

// Judge compares the measurements with the promises. It skips promises about things that were not
// measured.
func (b *Book) Judge(promises []Promise) []Verdict {
	var out []Verdict
	for _, p := range promises {
		values := b.values(p)
		if len(values) == 0 {
			continue
		}
		v := Verdict{
			What: p.What, Connections: p.Of.Connections, Figure: p.Figure, Ratio: p.To != Key{},
			Median: stats.Quantile(values, 0.5), Lowest: stats.Quantile(values, 0), Highest: stats.Quantile(values, 1),
			Rounds: len(values), AtLeast: p.AtLeast, AtMost: p.AtMost,
		}
		if v.Ratio && p.Figure == PerSecond {
			p.Figure = PerCPU
			v.PerCPU = stats.Quantile(b.values(p), 0.5)
		}
		v.Met = v.Median >= p.AtLeast && (p.AtMost == 0 || v.Median <= p.AtMost)
		out = append(out, v)
	}
	return out
}

// values returns the figure or the ratio of a promise in each round. Both figures of a ratio are
// from the same round: if the machine was slow for some time, it was slow for both.
func (b *Book) values(p Promise) []float64 {
	of := b.find(p.Of)
	if of == nil {
		return nil
	}
	var out []float64
	for _, r := range of.rounds {
		v := r.get(p.Figure)
		if p.To != (Key{}) {
			v /= b.figure(p.To, r.round, p.Figure)
		}
		if !math.IsNaN(v) && !math.IsInf(v, 0) {
			out = append(out, thousandths(v))
		}
	}
	return out
}

// figure returns a figure of a round, or NaN if the round does not have it.
func (b *Book) figure(k Key, round int, f Figure) float64 {
	if s, ok := b.Find(round, k); ok {
		return s.get(f)
	}
	return math.NaN()
}

// Result has the results of one run. It is saved as JSON.
type Result struct {
	Date     time.Time         `json:"date"`
	Command  string            `json:"command"`
	Machine  Machine           `json:"machine"`
	Versions map[string]string `json:"versions,omitempty"` // versions of the programs that dengine is compared with
	Seconds  int               `json:"seconds"`            // length of each measurement
	Ratios   []Verdict         `json:"ratios"`
	Rows     []Row             `json:"rows"`
	Problems []string          `json:"problems,omitempty"` // reasons why something could not be measured
	Absent   []string          `json:"absent,omitempty"`   // programs that are not installed and so were not measured
}

// ReadResult reads a result from a file that Save has written.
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

// Provenance returns, as Markdown, how the figures were measured and what could not be measured.
func (r Result) Provenance() string {
	out := fmt.Sprintf("`%s`. %s.\n", r.Command, r.Machine.Caption(r.Date.Format(time.DateOnly)))
	for _, what := range r.Absent {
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
	Revision string `json:"revision"` // see revision
}

// Caption returns a line that says where figures of a date come from.
func (m Machine) Caption(date string) string {
	return fmt.Sprintf("Revision %s, %s, %d cores (%s)", m.Revision, date, m.Cores, m.CPU)
}

// ThisMachine describes the current machine.
func ThisMachine() Machine {
	return Machine{
		CPU: cpuModel(), Cores: runtime.NumCPU(), Go: runtime.Version(),
		Kernel:   firstLine(os.ReadFile("/proc/sys/kernel/osrelease")),
		Revision: revision(),
	}
}

// revision returns the last commit that changed more than results and documents, with "-dirty" if
// such files have changed since. The parts of a long measurement therefore name the same revision,
// although their results are committed in between.
func revision() string {
	git := func(args ...string) ([]byte, error) {
		code := []string{"--", ":/", ":(top,exclude)bench/results", ":(top,exclude)*.md"}
		return exec.Command("git", append(args, code...)...).Output()
	}
	rev := firstLine(git("log", "-1", "--abbrev=12", "--format=%h"))
	differs, err := git("status", "--porcelain", "--untracked-files=no")
	if rev != "" && (err != nil || len(differs) > 0) {
		rev += "-dirty"
	}
	return rev
}

func cpuModel() string {
	info, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return ""
	}
	for line := range strings.Lines(string(info)) {
		if name, model, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(name) == "model name" {
			return strings.TrimSpace(model)
		}
	}
	return ""
}

func firstLine(b []byte, err error) string {
	if err != nil {
		return ""
	}
	line, _, _ := strings.Cut(string(b), "\n")
	return line
}
