package consensus_test

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/consensus/internal/offline"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/raftstate"
	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

var opNames = map[kv.Op]string{
	kv.OpTermStart:    "term start",
	kv.OpPut:          "put",
	kv.OpDelete:       "delete",
	kv.OpOpenSession:  "open session",
	kv.OpRenewSession: "renew session",
	kv.OpCloseSession: "close session",
	kv.OpFormat:       "format",
	kv.OpMemberName:   "member name",
	kv.OpQuota:        "quota",
	kv.OpTxn:          "transaction",
	kv.OpTick:         "tick",
	kv.OpTokens:       "tokens",
}

// describeStoredData returns everything that this version reads from an extracted archive, as text.
func describeStoredData(t *testing.T, dir string) string {
	t.Helper()
	member, _ := describeDirectory(t, filepath.Join(dir, storedMember))
	recovered, _ := describeDirectory(t, filepath.Join(dir, storedRecovered))

	saved := must(os.ReadFile(filepath.Join(dir, storedBinary)))(t)
	state, info, err := backup.ReadState(bytes.NewReader(saved))
	failOn(t, err)

	text := fmt.Sprintf("# %s\n%s\n# %s\n%s\n# %s\nheader %s\n%s",
		storedMember, member, storedRecovered, recovered, storedBinary, show(info), describeState(state))

	if _, err := os.Stat(filepath.Join(dir, storedIdle)); err == nil {
		idle, _ := describeDirectory(t, filepath.Join(dir, storedIdle))
		text += fmt.Sprintf("\n# %s\n%s", storedIdle, idle)
	}
	return text
}

// describeDirectory describes a data directory, and returns the state at the end of its log.
func describeDirectory(t *testing.T, path string) (string, *kv.Machine) {
	t.Helper()
	out := new(strings.Builder)
	dir := must(datadir.Open(path, ""))(t)
	defer dir.Close()
	fmt.Fprintln(out, "identity", show(dir.Identity()))
	starts := must(peer.OpenIncarnations(dir.File(peer.IncarnationsFile), "this start"))(t)
	fmt.Fprintln(out, "starts", show(starts.Stored))
	if fence, err := consensus.ReadFence(dir); !errors.Is(err, fs.ErrNotExist) {
		failOn(t, err)
		fmt.Fprintln(out, "fence", show(fence))
	}

	store := must(offline.OpenStore(dir, zap.NewNop(), func(err error) { t.Error(err) }))(t)
	defer store.Close()
	votes := store.StableStore()
	fmt.Fprintf(out, "term %d, voted in term %d for %q\n", must(votes.GetUint64([]byte("CurrentTerm")))(t),
		must(votes.GetUint64([]byte("LastVoteTerm")))(t), must(votes.Get([]byte("LastVoteCand")))(t))

	var state *kv.Machine
	restore := func(r io.ReadCloser) (err error) {
		defer r.Close()
		state, err = kv.ReadSnapshot(r)
		return err
	}
	failOn(t, store.Load(restore, func(*raft.Log) {}))
	snapshot := must(store.Snapshots.List())(t)[0]
	fmt.Fprintf(out, "\nsnapshot at index %d, term %d, with the members of index %d %s\n%s\n", snapshot.Index, snapshot.Term,
		snapshot.ConfigurationIndex, show(raftstate.ParseConfiguration(snapshot.Configuration)), describeState(state))

	var log []raft.Log
	for index := must(store.FirstIndex())(t); index <= must(store.LastIndex())(t); index++ {
		var entry raft.Log
		failOn(t, store.GetLog(index, &entry))
		log = append(log, entry)
	}
	replayLog(t, out, state, log)
	fmt.Fprintf(out, "\nat the end of the log\n%s", describeState(state))

	// A decoder that mixes up two fields of a snapshot goes unnoticed if the encoder mixes them up
	// again, but not if the same state is built without the snapshot.
	if log[0].Index == 1 {
		rebuilt := new(kv.Machine)
		replayLog(t, io.Discard, rebuilt, log)
		fmt.Fprintf(out, "hash without the snapshot %x\n", rebuilt.View().Hash())
	}

	describeRetries(t, out, state, log)
	return out.String(), state
}

// replayLog describes each entry, and applies those that m does not contain yet.
func replayLog(t *testing.T, out io.Writer, m *kv.Machine, log []raft.Log) {
	t.Helper()
	for _, l := range log {
		fmt.Fprintf(out, "entry %d, term %d, %v, appended %s\n", l.Index, l.Term, l.Type, show(l.AppendedAt))
		if l.Type == raft.LogConfiguration {
			fmt.Fprintln(out, "  members", show(raftstate.ParseConfiguration(raft.DecodeConfiguration(l.Data))))
		}
		if l.Type != raft.LogCommand {
			continue
		}

		var entry kv.Entry
		failOn(t, kv.DecodeEntry(l.Data, &entry))
		fmt.Fprintf(out, "  created in term %d after %d ns, at %d\n", entry.Term, entry.Elapsed, entry.WallTime)
		for _, c := range entry.Commands {
			fmt.Fprintf(out, "  %s %s\n", opNames[c.Op], show(c))
		}
		if l.Index > m.Index() {
			fmt.Fprintln(out, "  results", show(m.Apply(l.Index, l.Term, &entry, nil)))
		}
	}
}

// describeRetries shows what the sessions and idempotency records hold, by sending each of their
// writes again to a copy of m.
func describeRetries(t *testing.T, out io.Writer, m *kv.Machine, log []raft.Log) {
	t.Helper()
	var snapshot bytes.Buffer
	must(m.View().WriteTo(&snapshot))(t)

	for _, l := range log {
		if l.Type != raft.LogCommand {
			continue
		}
		var entry kv.Entry
		failOn(t, kv.DecodeEntry(l.Data, &entry))
		for _, c := range entry.Commands {
			if c.ID.Sequence == 0 && len(c.ID.Key) == 0 {
				continue
			}
			c.Attempt = kv.Attempt{}
			clone := must(kv.ReadSnapshot(bytes.NewReader(snapshot.Bytes())))(t)
			results := clone.Apply(m.Index()+1, m.Term(), &kv.Entry{Commands: []kv.Command{c}}, nil)
			fmt.Fprintf(out, "retry of entry %d %s\n", l.Index, show(results))
		}
	}
}

func describeState(m *kv.Machine) string {
	out := new(strings.Builder)
	fmt.Fprintf(out, "state format %d\n", m.Format())
	fmt.Fprintf(out, "index %d, term %d, clock %d\n", m.Index(), m.Term(), m.Now())
	fmt.Fprintf(out, "limits %s, quota %s\n", show(m.Limits()), show(m.Quota()))
	fmt.Fprintln(out, "deduplication", show(m.Usage()))
	fmt.Fprintln(out, "added names", slices.Sorted(slices.Values(m.AddedNames())))
	if m.RequiresTokens() {
		fmt.Fprintln(out, "requires tokens")
	}
	fmt.Fprint(out, describeKeys(m))
	fmt.Fprintf(out, "hash %x\n", m.View().Hash())
	return out.String()
}

func describeKeys(m *kv.Machine) string {
	out := new(strings.Builder)
	for key, item := range m.Items().All("", "") {
		fmt.Fprintf(out, "key %q %s\n", key, show(item))
	}
	return out.String()
}

// show formats v without its unexported and zero fields, so that adding a field to a type does not
// change the description of older data.
func show(v any) string {
	if t, ok := v.(time.Time); ok {
		return t.UTC().Format(time.RFC3339Nano)
	}

	var parts []string
	switch value := reflect.Indirect(reflect.ValueOf(v)); value.Kind() {
	case reflect.Struct:
		for field, content := range value.Fields() {
			if field.IsExported() && !content.IsZero() {
				parts = append(parts, field.Name+":"+show(content.Interface()))
			}
		}
	case reflect.Map:
		for key, content := range value.Seq2() {
			parts = append(parts, show(key.Interface())+":"+show(content.Interface()))
		}
		slices.Sort(parts)
	case reflect.Slice:
		if b, ok := v.([]byte); ok {
			return show(string(b))
		}
		for _, element := range value.Seq2() {
			parts = append(parts, show(element.Interface()))
		}
	case reflect.Array:
		return fmt.Sprintf("%x", v)
	case reflect.String:
		if value.Len() > 1024 {
			return fmt.Sprintf("%d bytes with SHA-256 %x", value.Len(), sha256.Sum256([]byte(value.String())))
		}
		return fmt.Sprintf("%+q", v)
	default:
		return fmt.Sprint(v)
	}
	return "{" + strings.Join(parts, " ") + "}"
}
