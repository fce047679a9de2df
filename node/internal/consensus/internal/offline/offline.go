// Package offline reads and writes the Raft state in a data directory while raft is not running, for
// recovery and restore.
package offline

import (
	"errors"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/hclogzap"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// OpenStore opens the store in d. raft must not be running in that directory.
func OpenStore(d *datadir.Dir, log *zap.Logger, onFailure func(error)) (*storage.Store, error) {
	return storage.Open(storeConfig(d, log, onFailure))
}

// ReadStore is like OpenStore, but changes no file; see storage.Config.ReadOnly.
func ReadStore(d *datadir.Dir, log *zap.Logger, onFailure func(error)) (*storage.Store, error) {
	cfg := storeConfig(d, log, onFailure)
	cfg.ReadOnly = true
	return storage.Open(cfg)
}

func storeConfig(d *datadir.Dir, log *zap.Logger, onFailure func(error)) storage.Config {
	return storage.Config{
		Dir: d, Logger: hclogzap.New(log), OnFailure: onFailure,
		DiskTimeout: time.Hour, OnRecovered: func(time.Duration, string) {},
	}
}

// WriteInitialState converts m from another cluster's state into the initial state of a new
// cluster, and writes it to the empty directory d. The directory becomes the sole member, with the
// given attributes.
func WriteInitialState(d *datadir.Dir, m *kv.Machine, attrs membership.Attributes, log *zap.Logger) (err error) {
	m.BeginNewCluster(uint64(time.Now().UnixMicro()))

	s, err := OpenStore(d, log, func(error) {})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	if err := s.SetTerm(m.Term()); err != nil {
		return err
	}

	self := membership.Server{ID: d.Identity().ID, Attributes: attrs}
	members := raft.Configuration{Servers: []raft.Server{
		{ID: raft.ServerID(self.ID), Address: raft.ServerAddress(self.Address())},
	}}
	_, trans := raft.NewInmemTransport("") // only used to encode the members into a deprecated field
	sink, err := s.Snapshots.Create(raft.SnapshotVersionMax, m.Index(), m.Term(), members, m.Index(), trans)
	if err != nil {
		return err
	}

	// There is no need to throttle this, since nothing is writing to the log.
	if _, err := m.View().WriteTo(sink); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}
