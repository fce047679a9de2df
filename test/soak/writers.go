package main

import (
	"bytes"
	"cmp"
	"context"
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/procstat"
)

// writers is a group of clients that increment the counter until they are stopped or one of them
// fails.
type writers struct {
	count  int
	pids   func() []int
	cancel func()        // tells each writer to stop after its current write
	done   chan struct{} // closed once all writers have exited and the fields below are set

	acknowledged int64
	err          error
}

func (w *writers) finished() bool {
	select {
	case <-w.done:
		return true
	default:
		return false
	}
}

// stop stops the writers and returns the number of acknowledged writes and the first error.
func (w *writers) stop() (int64, error) {
	w.cancel()
	<-w.done
	return w.acknowledged, w.err
}

// startGoroutines starts 64 goroutines that share a client.
func startGoroutines(db *client.Client, _ string) (*writers, error) {
	ctx, cancel := context.WithCancel(context.Background())
	w := &writers{count: 64, pids: func() []int { return []int{os.Getpid()} }, cancel: cancel, done: make(chan struct{})}

	var acknowledged atomic.Int64
	var wg sync.WaitGroup
	errs := make([]error, w.count)
	for i := range w.count {
		wg.Go(func() {
			defer cancel()
			for ctx.Err() == nil {
				if _, errs[i] = db.Add(context.Background(), counterKey, 1); errs[i] != nil {
					return
				}
				acknowledged.Add(1)
			}
		})
	}

	go func() {
		defer close(w.done)
		wg.Wait()
		w.acknowledged = acknowledged.Load()
		w.err = cmp.Or(errs...)
	}()
	return w, nil
}

//go:embed writers.py
var pythonWriters string

// startPython starts a Python process that forks into 8 writers. They exit when their standard
// input is closed.
func startPython(_ *client.Client, urls string) (*writers, error) {
	const count = 8
	cmd := exec.Command("python3", "-B", "-c", pythonWriters, urls, counterKey, strconv.Itoa(count))
	cmd.Env = append(os.Environ(), "PYTHONPATH=client/python")
	var stdout, stderr bytes.Buffer
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}

	w := &writers{count: count, cancel: func() { stdin.Close() }, done: make(chan struct{})}
	w.pids = func() []int {
		pids, _ := procstat.WithChildren(cmd.Process.Pid) // fails only if the process has exited
		return pids
	}

	go func() {
		defer close(w.done)
		if err := cmd.Wait(); err != nil {
			w.err = fmt.Errorf("python3: %w: %s", err, &stderr)
		}
		for line := range bytes.FieldsSeq(stdout.Bytes()) {
			n, err := strconv.ParseInt(string(line), 10, 64)
			w.acknowledged += n
			w.err = cmp.Or(w.err, err)
		}
	}()
	return w, nil
}
