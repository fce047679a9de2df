package benchmark

import (
	"math/rand/v2"
	"os"

	"github.com/prometheus/procfs"
)

// MaxBusy is the share of the machine's CPU time that other processes and other virtual machines
// may use during a turn. If they use more, the whole round is dropped. Kernel threads count as
// other processes, and need about half of this for the heaviest writes on two cores.
const MaxBusy = 1.0 / 8

// Values holds the results of one measurement.
type Values map[Metric]float64

// A Round holds the measurements from one turn of each system.
type Round struct {
	records []record
	busy    float64 // the highest share of the CPU time that others used in any turn
}

type record struct {
	key    Key
	values Values
}

// Interleave gives each system one turn, in random order, so that the machine's drift favours none
// of them.
func Interleave[S any](systems []S, turn func(S, *Round)) *Round {
	round := new(Round)
	for _, i := range rand.Perm(len(systems)) {
		before := readCPUTimes()
		turn(systems[i], round)
		round.busy = max(round.busy, readCPUTimes().busySince(before))
	}
	return round
}

// Together is like Interleave but has a single turn, which measures all the systems.
func Together(turn func(*Round)) *Round {
	return Interleave([]func(*Round){turn}, func(turn func(*Round), r *Round) { turn(r) })
}

// Record adds a measurement. If a turn repeats it, each repetition counts towards the median.
func (r *Round) Record(k Key, v Values) { r.records = append(r.records, record{k, v}) }

// Find returns the first measurement recorded for k, or nil if there is none.
func (r *Round) Find(k Key) Values {
	for _, rec := range r.records {
		if rec.key == k {
			return rec.values
		}
	}
	return nil
}

// cpuTimes holds seconds of CPU time, summed over all cores.
type cpuTimes struct {
	total, used float64 // since boot
	ours        float64 // used by this process and its descendants
}

// busySince returns the share of the CPU time since prev that others have used.
func (t cpuTimes) busySince(prev cpuTimes) float64 {
	if t.total <= prev.total {
		return 0
	}
	return (t.used - prev.used - (t.ours - prev.ours)) / (t.total - prev.total)
}

// readCPUTimes returns zeros on systems without /proc, so that no round is dropped there.
func readCPUTimes() cpuTimes {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return cpuTimes{}
	}
	machine, _ := proc.Stat()
	all, _ := proc.AllProcs()

	// A process's times include those of the children that it has waited for.
	const ticksPerSecond = 100
	seconds, children := map[int]float64{}, map[int][]int{}
	for _, p := range all {
		if s, err := p.Stat(); err == nil { // otherwise, it has just exited
			seconds[s.PID] = s.CPUTime() + float64(s.CUTime+s.CSTime)/ticksPerSecond
			children[s.PPID] = append(children[s.PPID], s.PID)
		}
	}

	cpu := machine.CPUTotal
	t := cpuTimes{used: cpu.User + cpu.Nice + cpu.System + cpu.IRQ + cpu.SoftIRQ + cpu.Steal}
	t.total = t.used + cpu.Idle + cpu.Iowait
	for queue := []int{os.Getpid()}; len(queue) > 0; queue = append(queue[1:], children[queue[0]]...) {
		t.ours += seconds[queue[0]]
	}
	return t
}
