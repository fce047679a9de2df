package report

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/dengine/dengine/launcher/internal/plan"
	"github.com/dengine/dengine/launcher/internal/process"
	"github.com/fatih/color"
)

// clockFormat is the layout of the timestamp that starts each line.
const clockFormat = "15:04:05"

// Text formats events and statuses as human-readable text. Lines fit in 80 columns unless they
// contain long names or paths.
type Text struct {
	Command  string // dengine-up invocation to use in suggested commands
	Colour   bool
	Detached bool // dengine-up will detach from the terminal, so don't suggest Ctrl-C
}

// paint colours a line. Colouring whole lines keeps table columns aligned.
func (t Text) paint(line string, colour color.Attribute) string {
	if !t.Colour || colour == color.Reset {
		return line
	}
	c := color.New(colour)
	c.EnableColor()
	return c.Sprint(line)
}

func eventColour(k EventKind) color.Attribute {
	switch k {
	case EventReady, EventLeader, EventMajorityRestored:
		return color.FgGreen
	case EventExit, EventNoLeader, EventMajorityLost:
		return color.FgRed
	}
	return color.Reset
}

// WriteEvent writes a timestamped line for e, followed by any log excerpt and suggested command.
// For EventReady, it instead lists the cluster's addresses and the most useful commands.
func (t Text) WriteEvent(w io.Writer, e Event) error {
	var b bytes.Buffer
	if e.Kind == EventReady && e.Status != nil {
		t.writeReady(&b, e)
	} else {
		fmt.Fprintf(&b, "%s %s\n", e.Time.Format(clockFormat), t.paint(e.Message, eventColour(e.Kind)))
		for _, line := range e.Log {
			fmt.Fprintf(&b, "         | %s\n", line)
		}
		if e.Start != "" {
			fmt.Fprintf(&b, "         start it again with: %s start %s\n", t.Command, e.Start)
		}
	}

	_, err := b.WriteTo(w)
	return err
}

func (t Text) writeReady(b *bytes.Buffer, e Event) {
	s := e.Status
	fmt.Fprintf(b, "%s\n\n", t.paint(e.Message, eventColour(e.Kind)))

	table := tabwriter.NewWriter(b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "NAME\tROLE\tHTTP\tHEALTH\tRAFT\tPID")
	for _, n := range s.Nodes {
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\t%d\n", n.Name, cmp.Or(n.Role, "-"), n.HTTP, n.Health, n.Raft, n.PID)
	}
	if b := s.Balancer; b != nil {
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t-\t%d\n", b.Name, b.Kind, b.HTTP, b.Admin, b.PID)
	}
	_ = table.Flush()

	origin := "new"
	if s.Resumed {
		origin = "resumed"
	}
	retention := "kept"
	if s.Temporary {
		retention = "temporary, removed on exit"
	}
	fmt.Fprintf(b, "\nData and logs: %s (%s cluster; %s)\n\n", s.Dir, origin, retention)
	if env := clientEnv(s); env != "" {
		fmt.Fprintf(b, "For dengine-node kv and the client libraries:\n  export %s\n\n", env)
	}

	url := "localhost:" + port(s.ClientAddr())
	curl := "curl "
	if s.Certs != "" {
		url = "https://" + url
		curl = "curl --cacert " + plan.QuoteShell(filepath.Join(s.Certs, "ca.crt")) + " "
	}

	table = tabwriter.NewWriter(b, 0, 0, 2, ' ', 0)
	row := func(name, command string) { fmt.Fprintf(table, "  %s\t%s\n", name, command) }
	if b := s.Balancer; b != nil && b.Page != "" {
		row("live page", b.Page)
	}

	if s.Command == "" {
		row("write", curl+"-i -X PUT "+url+"/kv/username -d alice")
		row("read", curl+url+"/kv/username")
	} else {
		row("use it", curl+"-i "+url+s.examplePath())
	}
	row("show status", t.Command+" status")
	row("generate load", s.loadCommand(t.Command))

	if s.Leader != "" {
		row("crash the leader", t.Command+" kill leader")
	} else {
		row("crash a node", t.Command+" kill n1")
	}
	row("bring it back", t.Command+" start "+cmp.Or(s.Leader, "n1"))
	if s.Faults {
		row("cut its network", t.Command+" partition leader")
		row("undo that", t.Command+" heal")
	}

	stopCommand := t.Command + " down"
	if !t.Detached {
		stopCommand += "   (or Ctrl-C here)"
	}
	row("stop the cluster", stopCommand)
	_ = table.Flush()
	fmt.Fprintln(b)
}

// examplePath returns a path to suggest for a program that was started with --node-cmd.
func (s Status) examplePath() string {
	if s.Quorum.Voters > 0 { // the application embeds a dengine node, but we don't know its routes
		return "/YOUR-ROUTE"
	}
	return "/"
}

// loadCommand returns the command that starts a load, given the dengine-up invocation.
func (s Status) loadCommand(command string) string {
	if s.Tokens {
		command = "DENGINE_TOKEN=YOUR-SECRET " + command
	}
	if s.Command == "" {
		return command + " load"
	}
	return command + " load " + s.examplePath()
}

// clientEnv returns the variable assignments that point dengine's clients at the cluster, or "" if
// their defaults work or the cluster runs another service.
func clientEnv(s *Status) string {
	if s.Command != "" && s.Quorum.Voters == 0 {
		return ""
	}

	url := s.ClientAddr()
	if s.Balancer == nil {
		var addrs []string
		for _, n := range s.Nodes {
			addrs = append(addrs, n.HTTP)
		}
		url = strings.Join(addrs, ",")
	}

	if s.Certs != "" {
		return "DENGINE_URL=" + url + " DENGINE_CERTS=" + plan.QuoteShell(s.Certs)
	}
	if url == "127.0.0.1:8080" {
		return ""
	}
	if s.Tokens { // a client with a token and no certificates requires the scheme
		url = "http://" + strings.ReplaceAll(url, ",", ",http://")
	}
	return "DENGINE_URL=" + url
}

// WriteStatus writes the status as a table, followed by a summary and any problems.
func (t Text) WriteStatus(w io.Writer, s Status) error {
	var b bytes.Buffer
	table := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "NAME\tROLE\tSTATE\tLAG\tHTTP\tPID\tUPTIME")
	colours := []color.Attribute{color.Reset}
	for _, n := range s.Nodes {
		lag := "-"
		if n.Role != "" {
			lag = strconv.FormatUint(n.Lag, 10)
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n",
			n.Name, cmp.Or(n.Role, "-"), n.Describe(), lag, n.HTTP, formatPID(n.PID), formatUptime(n.Status))
		colours = append(colours, processColour(n.Status, n.Ready && !n.CutOff))
	}
	if b := s.Balancer; b != nil {
		fmt.Fprintf(table, "%s\t%s\t%s\t-\t%s\t%s\t%s\n", b.Name, b.Kind, b.Describe(), b.HTTP, formatPID(b.PID), formatUptime(b.Status))
		colours = append(colours, processColour(b.Status, b.Ready))
	}
	_ = table.Flush()

	// Apply colours after layout, or tabwriter would count the escape codes towards the column
	// widths.
	lines := slices.Collect(strings.Lines(b.String()))
	b.Reset()
	for i, line := range lines {
		b.WriteString(t.paint(strings.TrimSuffix(line, "\n"), colours[i]) + "\n")
	}

	b.WriteString("\n" + s.Summary() + "\n")
	if !s.Quorum.OK {
		b.WriteString(t.paint("writes will fail until a majority is restored", color.FgRed) + "\n")
	}
	if problem := s.BalancerProblem(); problem != "" {
		b.WriteString(t.paint(problem, color.FgRed) + "\n")
	}

	for _, n := range s.Nodes {
		if n.CutOff {
			fmt.Fprintf(&b, "%s is cut off; to connect from its side, use %s\n", n.Name, n.DirectAddr)
		}
		if n.ExtraDelayMS > 0 {
			fmt.Fprintf(&b, "each round trip to %s takes %v ms longer\n", n.Name, n.ExtraDelayMS)
		}
		if n.State == process.StateRunning && !n.Ready && n.Reason != "" {
			fmt.Fprintf(&b, "%s is not ready: %s\n", n.Name, n.Reason)
		}
		if n.Notice != "" {
			fmt.Fprintf(&b, "%s: %s\n", n.Name, n.Notice)
		}
	}

	if lb := s.Balancer; lb != nil && lb.Page != "" {
		fmt.Fprintf(&b, "live page: %s\n", lb.Page)
	}

	_, err := b.WriteTo(w)
	return err
}

func processColour(p process.Status, ready bool) color.Attribute {
	switch {
	case p.PID == 0:
		return color.FgRed
	case p.State == process.StateRunning && ready:
		return color.Reset
	}
	return color.FgYellow
}

// Summary returns a one-line summary of the nodes.
func (s Status) Summary() string {
	if s.Quorum.Voters == 0 {
		readyCount := 0
		for _, n := range s.Nodes {
			if n.Ready {
				readyCount++
			}
		}
		summary := fmt.Sprintf("%d of %d nodes are ready", readyCount, len(s.Nodes))
		if s.Leader != "" {
			summary = s.Leader + " is the leader" + InTerm(s.Term) + "; " + summary
		}
		return summary
	}

	leader := "no leader"
	switch {
	case s.Leader != "":
		leader = fmt.Sprintf("%s is the leader in term %d", s.Leader, s.Term)
	case s.Term > 0: // the term is zero if no node has responded
		leader = fmt.Sprintf("no leader (last term %d)", s.Term)
	}

	q := s.Quorum
	majority := "%d needed for a majority"
	if !q.OK {
		majority = "no majority (%d needed)"
	}
	return fmt.Sprintf("%s; %d of %d voters running, "+majority, leader, q.Running, q.Voters, q.Needed)
}

// formatUptime formats a process's uptime, omitting the seconds once it reaches an hour.
func formatUptime(p process.Status) string {
	if p.PID == 0 {
		return "-"
	}
	d := time.Duration(p.Uptime) * time.Second
	if d < time.Hour {
		return d.String()
	}
	return strings.TrimSuffix(d.Truncate(time.Minute).String(), "0s")
}

func formatPID(pid int) string {
	if pid == 0 {
		return "-"
	}
	return strconv.Itoa(pid)
}
