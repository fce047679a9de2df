package reconfig

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/internal/files/durable"
	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/hclogzap"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/offline"
	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/dengine/dengine/node/internal/kv"
	"go.uber.org/zap"
)

// ErrHasData is returned when a restore would overwrite an existing cluster.
var ErrHasData = errors.New(
	"this node or another already belongs to a cluster, and restore never overwrites data; " +
		`to load keys into a running cluster, use "dengine-node kv import", or see Restoring in docs/operating/recovery.md`)

// Restore bootstraps a cluster from the named file in the data directory. This node starts as the
// only member, and the others join as usual. It returns the restored state.
//
// Restore can never overwrite data, because the usual bootstrap rule applies: this node must be the
// first initial member, and all initial members must report that they are empty.
func (j *Joiner) Restore(file string, relation backup.Relation) (*kv.Machine, error) {
	if file != admin.BackupFile && !durable.IsPartial(file, admin.BackupFile) {
		return nil, fmt.Errorf("%q is not a file that the restore command created", file)
	}
	if first := slices.Min(j.initialNames()); first != j.Local.Name {
		return nil, fmt.Errorf("only %s can bootstrap the cluster; run restore there", first)
	}

	ctx, cancel := context.WithTimeout(j.Ctx, admin.BootstrapWait)
	defer cancel()
	for {
		step, reason, _ := j.firstStep(membership.Restore)
		switch {
		case step == membership.Bootstrap:
			return j.bootstrapFromBackup(file, relation)
		case step == membership.Join:
			return nil, ErrHasData
		case !clock.Sleep(ctx, time.Second):
			return nil, errors.New(reason)
		}
	}
}

// bootstrapFromBackup writes the state from the backup, then commits the restore by writing the
// directory's identity. If we crash in between, the directory still counts as empty; see
// storage.RemoveInterruptedRestore.
func (j *Joiner) bootstrapFromBackup(name string, relation backup.Relation) (*kv.Machine, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.Identity().Cluster != "" {
		return nil, ErrHasData
	}

	// Open the file only now, so that a command can withdraw its request by removing it.
	file, err := os.Open(j.Dir.File(name))
	if errors.Is(err, os.ErrNotExist) && name != admin.BackupFile {
		return nil, errors.New("this restore was interrupted, or another one has replaced it")
	}
	if err != nil {
		return nil, err
	}
	defer file.Close()
	state, info, err := backup.ReadState(file)
	if err != nil {
		return nil, err
	}
	predecessors, err := info.Predecessors(relation)
	if err != nil {
		return nil, fmt.Errorf("%w; add ?copy to leave it alone, or ?supersede to replace it", err)
	}

	if relation == backup.Copy {
		state.SetRequiresTokens(false)
	}

	if err := storage.RemoveInterruptedRestore(j.Dir, hclogzap.New(j.Logger)); err != nil {
		return nil, err
	}
	lineage := datadir.EndedAt(predecessors, state.Index(), state.Term())
	if err := offline.WriteInitialState(j.Dir, state, j.Local.Attributes, j.Logger); err != nil {
		return nil, fmt.Errorf("write the state: %w", err)
	}
	if err := j.Dir.Update(datadir.SuccessorOf(lineage)); err != nil {
		return nil, err
	}

	j.Logger.Info("restored a backup", zap.String("cluster", j.Identity().Cluster))
	j.admitted <- struct{}{} // can't block, since no cluster has admitted this node
	return state, nil
}
