package sim

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/dengine/dengine/node/internal/consensus/internal/fsm"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/hashicorp/raft"
)

// A probe tells the invariant checker what one process stores, sends and applies. It implements
// consensus.Probe.
type probe struct {
	invariants *invariants
	process    *process
	onEvent    func(event) // may block while a fault is injected; invariants.mu must not be held

	// Set by WrapLog.
	dir    *datadir.Dir
	ledger *ledger
	member *member
	lost   string // describes any data lost since the previous run
}

// withLock calls f while holding invariants.mu.
func (p *probe) withLock(f func()) {
	p.invariants.mu.Lock()
	defer p.invariants.mu.Unlock()

	// A node with an empty log can switch clusters without restarting.
	if l := p.invariants.ledgerFor(p.dir.Identity().Cluster); l != p.ledger {
		p.ledger = l
		if p.member != nil {
			l.members[p.member.id] = p.member
		}
	}

	f()
}

func (p *probe) WrapLog(dir *datadir.Dir, log storage.LogDisk) storage.LogDisk {
	p.dir = dir
	identity := dir.Identity()
	found := diskContent{ballot: readBallot(p.dir.Path), snapshot: readSnapshotID(p.dir.Path)}

	first, _ := log.FirstIndex()
	last, _ := log.LastIndex()
	for index := max(first, 1); index <= last; index++ {
		entry := new(raft.Log)
		if log.GetLog(index, entry) == nil { // leave it to the node to report corruption
			found.entries = append(found.entries, entry)
		}
	}

	p.withLock(func() {
		p.member = p.ledger.memberFor(raft.ServerID(identity.ID))
		p.member.name = identity.Name
		lost := p.ledger.opened(p.member, found)
		if !p.invariants.dirSwapped[p.process.host] {
			p.lost = lost
		}
		delete(p.invariants.dirSwapped, p.process.host)
	})
	return probedLog{log, p}
}

func (p *probe) WrapRaft(machine *fsm.FSM, network *transport.Transport) (raft.FSM, raft.Transport) {
	probed := &probedFSM{FSM: machine, probe: p}
	p.withLock(func() {
		if p.lost != "" {
			p.invariants.violated(durableStorage, "%s restarted without %s", p.member.name, p.lost)
		}
		p.ledger.loaded(p.member, machine.View())
	})
	return probed, probedTransport{network, p}
}

// readBallot returns the term and vote stored in dir. It parses the file directly, since the node's
// in-memory values may differ.
func readBallot(dir string) ballot {
	content, _ := os.ReadFile(filepath.Join(dir, "votes"))
	_, text, _ := bytes.Cut(content, []byte(" ")) // skip the checksum
	var file struct{ Term, Vote []byte }
	if json.Unmarshal(text, &file) != nil || len(file.Term) < 8 || len(file.Vote) < 8 {
		return ballot{}
	}
	candidate, _, _ := strings.Cut(string(file.Vote[8:]), " ") // addresses start with the member id
	return ballot{binary.BigEndian.Uint64(file.Term), binary.BigEndian.Uint64(file.Vote), raft.ServerID(candidate)}
}

// readSnapshotID returns the last entry of the newest complete snapshot in a data directory.
func readSnapshotID(dir string) (newest entryID) {
	snapshots, _ := os.ReadDir(filepath.Join(dir, "snapshots"))
	for _, s := range snapshots {
		var id entryID
		_, err := fmt.Sscanf(s.Name(), "%d-%d-", &id.term, &id.index)
		if err == nil && filepath.Ext(s.Name()) == "" && id.index > newest.index {
			newest = id
		}
	}
	return newest
}

// probedLog wraps the log store beneath all caches and queues, so anything it has stored is really
// on disk.
type probedLog struct {
	storage.LogDisk
	probe *probe
}

func (l probedLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

func (l probedLog) StoreLogs(entries []*raft.Log) error {
	if err := l.LogDisk.StoreLogs(entries); err != nil {
		return err
	}

	p := l.probe
	p.withLock(func() { p.ledger.stored(p.member, entries) })
	p.onEvent(storedEntries)
	if slices.ContainsFunc(entries, func(e *raft.Log) bool { return e.Type == raft.LogConfiguration }) {
		p.onEvent(storedMembers)
	}
	return nil
}

func (l probedLog) DeleteRange(from, to uint64) error {
	p := l.probe
	snapshot := readSnapshotID(p.dir.Path)
	p.withLock(func() {
		p.member.recordSnapshot(snapshot)
		p.ledger.deleted(p.member, from, to)
	})
	defer p.onEvent(deletedEntries)
	return l.LogDisk.DeleteRange(from, to)
}

func (l probedLog) Set(key, value []byte) error {
	defer l.probe.onEvent(wroteVote)
	defer l.recordBallot()
	return l.LogDisk.Set(key, value)
}

func (l probedLog) SetUint64(key []byte, value uint64) error {
	defer l.recordBallot()
	return l.LogDisk.SetUint64(key, value)
}

func (l probedLog) recordBallot() {
	p := l.probe
	written := readBallot(p.dir.Path)
	p.withLock(func() { p.ledger.wroteBallot(p.member, written) })
}

// compareEvery is the number of batches between comparisons with the reference state. Each
// comparison has to read the entire state.
const compareEvery = 64

// probedFSM wraps the node's state machine. raft only calls it from one goroutine.
type probedFSM struct {
	*fsm.FSM
	probe   *probe
	batches int
}

func (f *probedFSM) ApplyBatch(entries []*raft.Log) []any {
	p := f.probe
	p.withLock(func() { p.ledger.applying(p.member, f.Index.Load(), entries) })
	p.onEvent(committedEntries)
	p.process.awaitApply()

	results := f.FSM.ApplyBatch(entries)
	f.batches++
	if f.batches%compareEvery == 0 {
		p.withLock(func() { p.ledger.compare(p.member, f.View()) })
	}
	return results
}

func (f *probedFSM) Restore(snapshot io.ReadCloser) error {
	f.probe.onEvent(installedSnapshot)
	before := f.Index.Load()
	if err := f.FSM.Restore(snapshot); err != nil {
		return err
	}

	p := f.probe
	installed := readSnapshotID(p.dir.Path)
	p.withLock(func() {
		p.member.recordSnapshot(installed)
		p.ledger.restored(p.member, before, f.View())
	})
	return nil
}

// probedTransport intercepts raft's outgoing requests and checks each response before raft sees it.
type probedTransport struct {
	*transport.Transport
	probe *probe
}

func (t probedTransport) RequestVote(
	id raft.ServerID, addr raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	err := t.Transport.RequestVote(id, addr, req, resp)
	if p := t.probe; err == nil && resp.Granted {
		p.withLock(func() { p.ledger.granted(p.ledger.memberFor(id), p.member, req) })
	}
	return err
}

func (t probedTransport) AppendEntries(
	id raft.ServerID, addr raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	p := t.probe
	isNewLeader := false
	p.withLock(func() {
		isNewLeader = p.ledger.leaders[req.Term] == nil
		p.ledger.actsAsLeader(p.member, req.Term)
	})
	if isNewLeader {
		p.onEvent(wonElection)
	}

	err := t.Transport.AppendEntries(id, addr, req, resp)
	if err == nil {
		p.checkResponse(id, req, resp)
	}
	return err
}

func (p *probe) checkResponse(follower raft.ServerID, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) {
	if resp.Success {
		p.withLock(func() { p.ledger.acknowledged(p.ledger.memberFor(follower), p.member, req) })
	}
}

func (t probedTransport) InstallSnapshot(
	id raft.ServerID, addr raft.ServerAddress,
	req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, state io.Reader,
) error {
	err := t.Transport.InstallSnapshot(id, addr, req, resp, state)
	if p := t.probe; err == nil && resp.Success {
		p.withLock(func() { p.ledger.checkStored(p.ledger.memberFor(id), entryID{req.LastLogIndex, req.LastLogTerm}) })
	}
	return err
}

func (t probedTransport) AppendEntriesPipeline(id raft.ServerID, addr raft.ServerAddress) (raft.AppendPipeline, error) {
	inner, err := t.Transport.AppendEntriesPipeline(id, addr)
	if err != nil {
		return nil, err
	}

	closed := make(chan struct{})
	pipe := probedPipeline{inner, make(chan raft.AppendFuture), sync.OnceFunc(func() { close(closed) })}
	go func() {
		for {
			var f raft.AppendFuture
			select {
			case f = <-inner.Consumer():
			case <-closed:
				return
			}
			if f.Error() == nil {
				t.probe.checkResponse(id, f.Request(), f.Response())
			}

			select {
			case pipe.responses <- f:
			case <-closed:
				return
			}
		}
	}()
	return pipe, nil
}

type probedPipeline struct {
	raft.AppendPipeline
	responses chan raft.AppendFuture
	stop      func()
}

func (p probedPipeline) Consumer() <-chan raft.AppendFuture { return p.responses }

func (p probedPipeline) Close() error {
	p.stop()
	return p.AppendPipeline.Close()
}
