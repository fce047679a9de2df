package launcher

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/launcher/internal/control"
	"github.com/dengine/dengine/launcher/internal/plan"
	"github.com/dengine/dengine/launcher/internal/report"
	"go.uber.org/zap"
)

const (
	demoDelay = 3 * time.Second // delay before each kill and each restart
	demoRate  = 400             // requests per second; enough to catch every fault without overloading a small machine
)

// Demo starts a cluster, kills the leader several times while clients are reading and writing, and
// reports to out what the clients saw. If HAProxy is installed, it repeats the run with both
// HAProxy configurations. It ignores cfg's data directory and balancer.
func Demo(ctx context.Context, cfg Config, kills int, out io.Writer, log *zap.Logger) error {
	if kills < 1 {
		return fmt.Errorf("%d kills: must be at least 1", kills)
	}

	if cfg.NodeCommand != "" {
		// The load generator needs /kv. Exposing it is harmless because the data is temporary.
		cfg.NodeArgs = append(slices.Clone(cfg.NodeArgs), "--kv-api")
	}
	cfg.DataDir = ""
	cfg.Restore = ""

	balancers := []string{plan.Dengine}
	_, haproxyErr := findHAProxy()
	if haproxyErr == nil {
		balancers = append(balancers, plan.HAProxy, plan.PlainHAProxy)
	}

	l := DefaultLoadConfig()
	l.Rate = demoRate
	times := "once"
	if kills > 1 {
		times = fmt.Sprintf("%d times", kills)
	}

	titles := map[string]string{plan.Dengine: "dengine-lb", plan.HAProxy: "HAProxy (best)", plan.PlainHAProxy: "HAProxy (plain)"}
	var columns []report.DemoColumn
	for _, balancer := range balancers {
		cfg.Balancer = balancer
		title := titles[balancer]
		fmt.Fprintf(out, "%d clients are writing and reading through %s while the leader is killed %s:\n",
			l.Writers+l.Readers, title, times)
		total, err := runDemo(ctx, cfg, l.profile(), kills, out, log)
		if err != nil || ctx.Err() != nil {
			return err
		}
		columns = append(columns, report.DemoColumn{Title: title, Stats: total})
		fmt.Fprintln(out)
	}

	if err := report.WriteDemo(out, columns); err != nil {
		return err
	}
	if haproxyErr != nil {
		_, err := fmt.Fprintln(out, "\nInstall HAProxy and run the demo again to compare how it handles the same faults.")
		return err
	}
	return nil
}

// runDemo runs the demo against a fresh cluster and returns the client statistics.
func runDemo(
	ctx context.Context, cfg Config, p loadgen.Profile, kills int, out io.Writer, log *zap.Logger,
) (total loadgen.Stats, err error) {
	text := cfg.printer(out).text
	ready := make(chan *report.Status, 1)
	cfg.onEvent = func(e report.Event) {
		switch e.Kind {
		case report.EventReady:
			ready <- e.Status
		case report.EventLeader, report.EventNoLeader:
			_ = text.WriteEvent(out, e) // a broken writer is reported when we print the final table
		}
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- Run(ctx, cfg, io.Discard, log) }()

	var s *report.Status
	select {
	case s = <-ready:
	case err := <-done:
		return total, err
	}

	cfg.DataDir = s.Dir
	total, err = killUnderLoad(ctx, cfg, s, p, kills, out)
	if ctx.Err() != nil { // Ctrl-C is not an error
		err = nil
	}

	cancel()
	return total, errors.Join(err, <-done)
}

// killUnderLoad repeatedly kills the leader while generating load, and returns the client statistics.
func killUnderLoad(
	ctx context.Context, cfg Config, s *report.Status, p loadgen.Profile, kills int, out io.Writer,
) (loadgen.Stats, error) {
	tlsConfig, tlsErr := clientTLS(s.Certs, "")
	client, findErr := cfg.selector().client(ctx)
	if err := errors.Join(tlsErr, findErr); err != nil {
		return loadgen.Stats{}, err
	}

	clients := loadgen.Start(s.ClientAddr(), tlsConfig, p)
	var err error
	for range kills {
		if err = killLeader(ctx, client, clients, out); err != nil {
			break
		}
	}

	total, checkErr := clients.Stop(verifyTimeout(err))
	return total, cmp.Or(err, checkErr)
}

// killLeader kills the leader, prints the impact on the clients and restarts the node.
func killLeader(ctx context.Context, client *control.Client, clients *loadgen.Load, out io.Writer) error {
	sleep := func() {
		select {
		case <-time.After(demoDelay):
		case <-ctx.Done():
		}
	}

	sleep()
	clients.Sample() // discard the stats collected before the kill

	s, err := client.Status(ctx)
	if err != nil {
		return err
	}
	if s.Leader == "" {
		return errors.New("the cluster has no leader: this machine is too busy to run the demo")
	}
	if _, err := client.Send(ctx, "kill", []string{s.Leader}, 0); err != nil {
		return err
	}

	sleep()
	if err := report.WriteFaultResult(out, clients.Sample()); err != nil {
		return err
	}

	_, err = client.Send(ctx, "start", []string{s.Leader}, 0)
	return err
}
