package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"syscall"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/internal/files/durable"
	"github.com/dengine/dengine/internal/program"
	"github.com/dengine/dengine/node/internal/disk/backup"
)

// restoreViaNode restores a backup through the running node whose data directory is dir. A backup can be
// far too large for a request, so it is handed over as a file in that directory. Each request has its
// own, because the node may still be holding the request of an earlier, interrupted command.
func restoreViaNode(ctx context.Context, node *admin.Client, dir string, src io.Reader, relation backup.Relation, out, stderr io.Writer) error {
	path := filepath.Join(dir, admin.BackupFile)
	durable.RemovePartials(path)
	file, err := durable.CreatePartial(path, 0o600)
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	giveToNode(file, dir)

	_, err = io.Copy(file, src)
	if err := errors.Join(err, file.Close()); err != nil {
		return err
	}
	if ctx.Err() != nil {
		return errNothingChanged
	}

	endpoint := admin.PathRestore + "/" + filepath.Base(file.Name())
	switch relation {
	case backup.Copy:
		endpoint += "?copy"
	case backup.Successor:
		endpoint += "?supersede"
	}
	var restored admin.Restored
	if err := node.Do(ctx, http.MethodPost, endpoint, &restored); err != nil {
		return err
	}
	program.PrintWarnings(stderr, restored.Warnings)
	fmt.Fprintf(out, "new cluster %s, restored at %s: the other nodes will join automatically\n", restored.Cluster, restored.Node)

	// Only the node has parsed the backup, so ask it whether the cluster has a predecessor.
	var report healthcheck.Report
	if err := node.Do(ctx, http.MethodGet, healthcheck.PathStatus, &report); err != nil {
		return fmt.Errorf("the backup was restored, but the node has stopped responding: %w", err)
	}
	_, err = fmt.Fprintln(out, successionNote(len(report.After) > 0))
	return err
}

// giveToNode makes the user who runs the node in dir the owner of file, for when we run as root.
func giveToNode(file *os.File, dir string) {
	if identity, err := os.Stat(filepath.Join(dir, "node.json")); err == nil {
		// Not every file system has owners. The node will report it if it cannot read the file.
		_ = file.Chown(int(identity.Sys().(*syscall.Stat_t).Uid), -1)
	}
}
