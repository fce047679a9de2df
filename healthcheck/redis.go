package healthcheck

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Evidence is what a Redis or Valkey server says about itself, whether or not that passes the check. It is
// zero for any other reply. Its fields rarely change, so that Observations can be compared.
type Evidence struct {
	// Busy reports whether the server refused the check as it would any command, because it is running a
	// script or has too many clients. The other fields are then zero.
	Busy bool
	// LacksReplicas reports whether a primary rejects writes until a replica connects.
	LacksReplicas bool

	// Process differs after every restart. If it is empty, as it is unless INFO includes the server and
	// replication sections, the remaining fields are zero.
	Process string
	Claims  bool // it calls itself a primary; otherwise it is a replica

	// WasReplica reports whether this process has received data from a primary, or has run REPLICAOF. If it
	// Claims, somebody has therefore promoted it. Parent proves less, because a server that restarts from a
	// snapshot can have one too.
	WasReplica  bool
	HasReceived bool // it has received data from a primary, although perhaps not a whole snapshot
	RoleChanges int  // how often it has run REPLICAOF, if INFO includes commandstats
	IsEmpty     bool // it has no keys

	HasReplicas      bool // a replica is connected to it
	HasLinkedReplica bool // such a replica has also finished syncing

	History  string // identifies a primary's writes; its replicas report the same value once they have synced
	Parent   string // the History from which this one branched
	Upstream string // for a replica, the host:port of its primary
	Linked   bool   // for a replica, whether it is connected to Upstream
}

// A redisChecker adds what we know about Redis and Valkey to a sendChecker. The settings don't say which
// server they are for, so it checks every server that is sent a text, and recognises Redis by its replies.
type redisChecker struct{ *sendChecker }

func newRedisChecker(e *endpoint) *redisChecker {
	c := new(redisChecker)
	c.sendChecker = newSendChecker(e, c.findError)
	return c
}

func (c *redisChecker) check(ctx context.Context, _ string, wait time.Duration) Observation {
	r, err := c.send(ctx, c.primary, wait+c.timeout())
	if err != nil {
		return Failure(err)
	}

	o := outcome(c.report(ctx, r))
	o.Evidence = parseEvidence(r.body)
	if o.Status == Failed && o.Evidence == (Evidence{}) {
		o.Evidence.Busy = redisBusy.Match(r.body)
	}
	return o
}

// parseEvidence extracts the Evidence from a reply to INFO.
func parseEvidence(body []byte) Evidence {
	info := make(map[string]string)
	for line := range strings.Lines(string(body)) {
		if name, value, ok := strings.Cut(line, ":"); ok && strings.HasSuffix(value, "\n") { // it may have been cut
			info[name] = strings.TrimSpace(value)
		}
	}

	e := Evidence{LacksReplicas: info["min_slaves_good_slaves"] == "0"}
	if info["run_id"] == "" || (info["role"] != "master" && info["role"] != "slave") {
		return e
	}

	isPositive := func(name string) bool { return info[name] != "" && info[name] != "0" }
	e.Process = info["run_id"]
	e.Claims = info["role"] == "master"
	e.HasReceived = isPositive("total_net_repl_input_bytes")
	e.RoleChanges = countRuns(info["cmdstat_replicaof"]) + countRuns(info["cmdstat_slaveof"])
	e.WasReplica = e.HasReceived || e.RoleChanges > 0
	e.IsEmpty = redisNoKeys.Match(body)
	e.HasReplicas = isPositive("connected_slaves")
	e.HasLinkedReplica = e.HasReplicas && bytes.Contains(body, []byte(",state=online,"))
	e.History, e.Parent = info["master_replid"], info["master_replid2"]
	if !e.Claims {
		e.Upstream = net.JoinHostPort(info["master_host"], info["master_port"])
		e.Linked = info["master_link_status"] == "up"
	}
	return e
}

// redisNoKeys matches a keyspace section that lists no database.
var redisNoKeys = regexp.MustCompile(`# Keyspace\r\n\r\n`)

// countRuns returns how many successful calls a command's line in INFO commandstats shows.
func countRuns(stats string) int {
	counts := make(map[string]int)
	for field := range strings.SplitSeq(stats, ",") {
		name, value, _ := strings.Cut(field, "=")
		counts[name], _ = strconv.Atoi(value)
	}
	return counts["calls"] - counts["failed_calls"]
}

// redisBusy matches the errors that every client gets, unlike those that blame the check's settings.
var redisBusy = regexp.MustCompile(`(?m)^-(BUSY |ERR max number of clients)`)

// redisError matches an error in the protocol of Redis and Valkey, and captures its code.
var redisError = regexp.MustCompile(`(?m)^-([A-Z]+) .*`)

// findError returns an error if the server refused to run a command. That says nothing about its role, so
// a primary that is busy or has too many clients keeps its connections.
func (c *redisChecker) findError(r reply) error {
	found := redisError.FindSubmatch(r.body)
	if found == nil {
		return nil
	}

	err := fmt.Errorf("check %s: the server answered %s", c.addr, c.quote(found[0]))
	switch string(found[1]) {
	case "WRONGPASS", "NOAUTH", "NOPERM":
		return fmt.Errorf("%w; check the user and password in primary-send and any replica-send", err)
	}
	return err
}
