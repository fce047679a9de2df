package backup

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/dengine/dengine/node/internal/input"
	"github.com/dengine/dengine/node/internal/kv"
)

// jsonHeader is the first line of a backup in JSON. Files that other programs write need no such
// line.
type jsonHeader struct {
	Format int `json:"dengine_backup"`
	Info
}

// WriteJSON writes a backup as JSON, for people and other programs: a line that describes the
// backup, and one line for each key. It omits the sessions and idempotency keys.
func (b *Reader) WriteJSON(w io.Writer) error {
	out := bufio.NewWriterSize(w, 256<<10)
	if err := json.NewEncoder(out).Encode(jsonHeader{1, b.Info}); err != nil {
		return err
	}
	var line []byte
	_, err := kv.ScanSnapshot(b, func(key string, it kv.Item) {
		line = append(line[:0], '{')
		line = input.AppendField(line, "key", []byte(key))
		line = append(line, ',')
		line = input.AppendField(line, "value", it.Value)
		line = append(line, "}\n"...)
		_, _ = out.Write(line) // Flush returns the first error
	})
	return errors.Join(err, out.Flush())
}

// itemFields are the fields in the line of a key.
var itemFields = []string{"key", "key_base64", "value", "value_base64"}

// readJSON returns a new state with the keys of a backup in JSON. Each key gets a new revision.
func readJSON(r io.Reader) (*kv.Machine, Info, error) {
	m := new(kv.Machine)
	m.BeginNewCluster(uint64(time.Now().UnixMicro())) // revisions must not occur twice
	dec := json.NewDecoder(r)
	var header jsonHeader
	for n := 1; ; n++ {
		var raw json.RawMessage
		err := dec.Decode(&raw)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, Info{}, fmt.Errorf("%w: object %d: %w", ErrBad, n, err)
		}
		if n == 1 && json.Unmarshal(raw, &header) == nil && header.Format != 0 {
			if header.Format != 1 {
				return nil, Info{}, fmt.Errorf("%w: its JSON has format %d, and this version reads only format 1",
					ErrBad, header.Format)
			}
			continue
		}
		if err := putJSON(m, raw); err != nil {
			return nil, Info{}, fmt.Errorf("%w: object %d: %w", ErrBad, n, err)
		}
	}
	if header.Format != 0 && header.Keys != m.Len() {
		return nil, Info{}, fmt.Errorf("%w: it has %d keys, and its first line says %d: "+
			"it is truncated, or was edited; in the second case, remove the first line", ErrBad, m.Len(), header.Keys)
	}
	return m, header.Info, nil
}

// putJSON stores the key of one line.
func putJSON(m *kv.Machine, raw []byte) error {
	fields := make(map[string][]byte, 2)
	err := input.EachField(raw, itemFields, func(o *input.Object, name string) error {
		v, err := o.Value(name)
		name = strings.TrimSuffix(name, "_base64")
		if fields[name] != nil {
			return fmt.Errorf("want either %s or %s_base64", name, name)
		}
		fields[name] = v
		return err
	})
	if err != nil {
		return err
	}
	key := fields["key"]
	value := fields["value"]
	if key == nil || value == nil {
		return errors.New("want a key and a value")
	}
	if err := input.CheckKey(key); err != nil {
		return err
	}
	put := kv.Command{Op: kv.OpPut, Key: key, Value: value}
	results := m.Apply(m.Index(), m.Term(), &kv.Entry{Commands: []kv.Command{put}}, nil)
	if results[0].Found {
		return fmt.Errorf("key %q occurs twice", key)
	}
	return nil
}
