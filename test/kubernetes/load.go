package main

import (
	"encoding/json"
	"fmt"
	"strings"
)

// loadPod is the manifest for a pod that runs "dengine-up load". The Service's address is
// hard-coded, as if the client had cached it, so that the dns scenario tests the cluster rather
// than the client.
const loadPod = `
apiVersion: v1
kind: Pod
metadata: {name: load, labels: {app: load}}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 120 # for checking the writes
  enableServiceLinks: false
  hostAliases: [{ip: %q, hostnames: [dengine]}]
  securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: load
      image: %q
      command: [dengine-up, --json, load, --rate=200, "--at=dengine:8080", "--certs=%s"]
      env: [{name: DENGINE_TOKEN, value: %q}]
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      volumeMounts: [{name: ca, mountPath: /ca}]
  volumes:
    - name: ca
      secret: {secretName: dengine-lb-certs, optional: true, items: [{key: ca.crt, path: ca.crt}]}
`

// loadStats is one line of output from the load generator. Each line covers one second, except for
// the last, which covers the whole run.
type loadStats struct {
	Requests int
	Errors   int
	Reasons  map[string]int
	Stall    float64   `json:"stall_ms"`
	Slowest  float64   `json:"max_ms"`
	Writes   *struct { // only set in the last line
		Acknowledged, Lost, Doubled int
		Stale                       int `json:"stale_reads"`
	}
}

// String summarises the run. It must only be called on the last line.
func (s loadStats) String() string {
	return fmt.Sprintf("%d of %d requests failed; %d of %d writes lost, %d repeated; "+
		"longest time without a write %.0f ms, slowest request %.0f ms",
		s.Errors, s.Requests, s.Writes.Lost, s.Writes.Acknowledged, s.Writes.Doubled, s.Stall, s.Slowest)
}

// startLoad starts the load generator and waits for it to make progress.
func (c *cluster) startLoad() {
	certs := ""
	if c.token != "" {
		certs = "/ca"
	}
	c.create(loadPod, c.get("service/dengine", ".spec.clusterIP"), c.options.image, certs, c.token)
	c.waitForProgress()
}

// recentStats parses up to n of the load generator's most recent output lines.
func (c *cluster) recentStats(n int) (lines []loadStats, err error) {
	out, err := c.tryKubectl("", "logs", "load", "--tail", fmt.Sprint(n))
	for line := range strings.Lines(out) {
		var s loadStats
		if json.Unmarshal([]byte(line), &s) == nil {
			lines = append(lines, s)
		}
	}

	if err != nil {
		return lines, err
	}
	if lines == nil {
		return nil, fmt.Errorf("no statistics in the load generator's output: %s", out)
	}
	return lines, nil
}

// countErrors returns the number of requests that have failed so far. The load must be running.
func (c *cluster) countErrors() (n int) {
	var lines []loadStats
	c.waitFor("the load's statistics", func() (err error) {
		lines, err = c.recentStats(1000)
		return err
	})

	for _, s := range lines {
		n += s.Errors
	}
	return n
}

// waitForProgress waits until the load has run for another three consecutive seconds without an
// error or stall.
func (c *cluster) waitForProgress() {
	const seconds = 3
	streak := 0
	c.waitFor("the load to run without errors", func() error {
		lines, err := c.recentStats(1)
		if err != nil {
			return err
		}

		streak++
		if s := lines[0]; s.Requests == 0 || s.Errors > 0 || s.Stall > 1000 {
			streak = 0
		}
		if streak <= seconds {
			return fmt.Errorf("%d requests in the last second, errors: %v", lines[0].Requests, lines[0].Reasons)
		}
		return nil
	})
}

// stopLoad stops the load generator, waits for it to verify its writes, and returns the totals.
func (c *cluster) stopLoad() (total loadStats) {
	c.waitForProgress()

	// Setting an expired deadline sends the pod a SIGTERM. Deleting it would too, but we would lose
	// its log.
	c.kubectl("patch", "pod/load", "--patch", `{"spec": {"activeDeadlineSeconds": 1}}`)

	c.waitFor("the result of the load", func() error {
		lines, err := c.recentStats(2) // an error message may follow the result
		for _, s := range lines {
			if s.Writes != nil {
				total = s
				return nil
			}
		}
		return fmt.Errorf("the load has not checked its writes (%v)", err)
	})
	return total
}
