package launcher

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"path/filepath"
	"strings"
	"time"

	"github.com/dengine/dengine/launcher/internal/control"
	"github.com/dengine/dengine/launcher/internal/process"
)

// logInterval is how often Logs looks for new lines.
const logInterval = 100 * time.Millisecond

// Logs writes the most recent output of the named process, or of all processes if name is empty. If
// follow is set, it keeps writing new lines until the cluster stops or ctx is done, neither of
// which is an error.
func Logs(ctx context.Context, cfg Config, out io.Writer, name string, lines int, follow bool) error {
	return cfg.withClient(ctx, func(c *control.Client) error {
		s, err := c.Status(ctx)
		if err != nil {
			return err
		}
		if name == "leader" {
			name = cmp.Or(s.Leader, name)
		}
		var names []string
		var logs []processLog
		for _, p := range s.Processes() {
			names = append(names, p.Name)
			if name != "" && name != p.Name {
				continue
			}
			// The directory may have been moved since the process was started.
			log, err := process.OpenLog(filepath.Join(s.Dir, "logs", filepath.Base(p.Log)), 0)
			if err != nil {
				return err
			}
			defer log.Close()
			logs = append(logs, processLog{log, p.Name})
		}
		if logs == nil {
			return fmt.Errorf("unknown process %q: must be one of %s, leader", name, strings.Join(names, ", "))
		}
		for limit := lines; ; limit = math.MaxInt {
			isLast := !follow || !c.IsRunning()
			for _, log := range logs {
				lines := log.file.Next()
				for _, line := range lines[max(0, len(lines)-limit):] {
					if err := cfg.writeLine(out, log.process, line, len(logs) > 1); err != nil {
						return err
					}
				}
			}
			if isLast {
				return nil
			}
			select {
			case <-time.After(logInterval):
			case <-ctx.Done():
				return nil
			}
		}
	})
}

type processLog struct {
	file    *process.Log
	process string
}

// writeLine writes a line that a process has printed.
func (c Config) writeLine(out io.Writer, process, line string, named bool) (err error) {
	switch {
	case c.JSON:
		err = json.NewEncoder(out).Encode(struct {
			Process string `json:"process"`
			Line    string `json:"line"`
		}{process, line})
	case named:
		_, err = fmt.Fprintf(out, "%s | %s\n", process, line)
	default:
		_, err = fmt.Fprintln(out, line)
	}
	return err
}
