package cost_test

import (
	"flag"
	"os"
	"testing"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/procstat"
)

var programs = flag.String("programs", "", "directory of the programs to measure (default: build them)")

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

// measure calls op in b's loop, and reports the CPU time per call of the nodes, the balancer and the
// clients. The clients are this process and its children that have exited.
func measure(b *testing.B, c *harness.Cluster, op func()) {
	pids := []int{c.LB.PID()}
	for _, p := range c.Nodes {
		pids = append(pids, p.PID())
	}

	usage, err := procstat.New(pids...).Measure(func() {
		for b.Loop() {
			op()
		}
	})
	if err != nil {
		b.Fatal(err)
	}

	millis := usage.Elapsed.Seconds() * 1000 / float64(b.N)
	b.ReportMetric((usage.Servers-usage.PerServer[0])*millis, "nodes-ms/op")
	b.ReportMetric(usage.PerServer[0]*millis, "lb-ms/op")
	b.ReportMetric(usage.Load*millis, "client-ms/op")
}

func newClient(b *testing.B, c *harness.Cluster) *client.Client {
	db, err := client.New(client.Config{URLs: []string{"http://" + c.Frontend}})
	if err != nil {
		b.Fatal(err)
	}
	return db
}

func programDir(b *testing.B) string {
	if *programs != "" {
		return *programs
	}
	return harness.Programs(b)
}
