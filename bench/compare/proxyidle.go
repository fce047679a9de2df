package main

import (
	"bufio"
	"errors"
	"fmt"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/internal/network/sock"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/procstat"
)

const (
	// idleConnections is large enough to drown out the granularity of the allocators.
	idleConnections = 1000

	// churnRounds is how often half of the connections are replaced, so that the figure includes garbage.
	churnRounds = 4

	// idleSettleTime lets a proxy notice which connections have closed, and which have gone quiet.
	idleSettleTime = time.Second / 2
)

// An idleWorkload is a kind of connection that stays open after one exchange.
type idleWorkload struct {
	setup
	name     string
	exchange exchange
	maxKiB   float64 // the balancer's target
}

func idleWorkloads() []idleWorkload {
	return []idleWorkload{
		{redisSetup(), "idle TCP connection", redisGets(1, "small", smallSize), 14},
		{streamSetup(), "quiet event stream", eventStream(), 40},
		{streamSetup(), "quiet WebSocket", webSocket(), 40},
	}
}

func (w idleWorkload) key(system string) benchmark.Key {
	return benchmark.Key{System: system, Workload: w.name, Connections: idleConnections}
}

// compareIdleMemory measures each kind of connection with fresh proxies, since they keep memory that they have used.
func compareIdleMemory(b *bench, t harness.T) {
	t.Helper()
	for _, w := range idleWorkloads() {
		cfg, _ := w.start(t)
		b.add(interleave(b, w.startProxies(t, cfg, w.exchange), func(r runningProxy) {
			kib, err := w.measure(r)
			if err != nil {
				b.fail(t, w.key(r.name), err)
				return
			}
			b.round.Record(w.key(r.name), benchmark.Values{benchmark.ConnKiB: kib})
			t.Logf("%v: %.1f KiB each", w.key(r.name), kib)
		}))
	}
}

// measure returns the KiB of resident memory that each connection adds to a proxy.
func (w idleWorkload) measure(r runningProxy) (float64, error) {
	warm, conns := make(idleConns, 32), make(idleConns, idleConnections)
	defer warm.close(0, 1)
	defer conns.close(0, 1)

	if err := warm.fill(r.addr, w.exchange); err != nil {
		return 0, err
	}
	before, err := procstat.Resident(r.pids...)
	if err != nil {
		return 0, err
	}

	for round := range churnRounds {
		if err := conns.fill(r.addr, w.exchange); err != nil {
			return 0, err
		}
		conns.close(round%2, 2)
		time.Sleep(idleSettleTime)
	}
	if err := conns.fill(r.addr, w.exchange); err != nil {
		return 0, err
	}
	time.Sleep(idleSettleTime)

	after, err := procstat.Resident(r.pids...)
	return float64(after-before) / 1024 / idleConnections, errors.Join(err, conns.checkOpen())
}

// idleConns holds connections, with a zero value in place of each closed one.
type idleConns []rawClient

// fill replaces the closed connections, one at a time, and performs e on each new one.
func (conns idleConns) fill(addr string, e exchange) (err error) {
	for i := range conns {
		if conns[i].Conn != nil {
			continue
		}
		if conns[i], err = dialRaw(addr, bufio.NewReader(nil)); err != nil {
			return err
		}
		if err := conns[i].do(e); err != nil {
			return err
		}
	}
	return nil
}

// close closes every step'th connection, starting with first.
func (conns idleConns) close(first, step int) {
	for i := first; i < len(conns); i += step {
		if conns[i].Conn != nil {
			_ = conns[i].Close()
		}
		conns[i] = rawClient{}
	}
}

// checkOpen returns an error if the proxy has saved memory by closing a connection.
func (conns idleConns) checkOpen() error {
	for _, c := range conns {
		if sock.IsClosed(c.Conn) {
			return errors.New("the proxy closed an idle connection")
		}
	}
	return nil
}

func idleTargets() (out []benchmark.Target) {
	for _, w := range idleWorkloads() {
		out = append(out, benchmark.Target{
			Name: fmt.Sprintf("%s: %s", w.name, dengineLB), Subject: w.key(dengineLB), Metric: benchmark.ConnKiB, AtMost: w.maxKiB,
		})
	}
	return out
}
