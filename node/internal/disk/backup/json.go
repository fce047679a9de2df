package backup

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/dengine/dengine/node/internal/input"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/kvjson"
)

// jsonHeader is the first line of a backup in JSON. Files that other programs write need no such
// line.
type jsonHeader struct {
	Format int `json:"dengine_backup"`
	Info
}

// WriteJSON writes a backup as JSON, for people and other programs: a line that describes the
// backup, and one line for each key, with the fields that a list of keys has in the HTTP API. It
// omits the sessions and idempotency keys.
func (b *Reader) WriteJSON(w io.Writer) error {
	out := bufio.NewWriterSize(w, 256<<10)
	if err := json.NewEncoder(out).Encode(jsonHeader{1, b.Info}); err != nil {
		return err
	}
	var line []byte
	_, err := kv.ScanSnapshot(b, func(key string, it kv.Item, now uint64) {
		line = appendItem(line[:0], key, it, now)
		_, _ = out.Write(line) // Flush returns the first error
	})
	return errors.Join(err, out.Flush())
}

// appendItem appends the line of a key. now is the cluster time of the backup.
func appendItem(b []byte, key string, it kv.Item, now uint64) []byte {
	b = append(b, '{')
	b = kvjson.AppendField(b, "key", []byte(key))
	b = append(b, ',')
	b = kvjson.AppendField(b, "value", it.Value)
	b = fmt.Appendf(b, `,"etag":"\"%d\"","writes":%d`, it.Rev, it.Writes)
	if it.Deadline != 0 {
		// A key stays for a moment after its deadline, and must then expire after a restore too.
		left := time.Duration(it.Deadline - min(it.Deadline, now))
		b = fmt.Appendf(b, `,"ttl":"%v"`, max(left, time.Millisecond))
	}
	return append(b, "}\n"...)
}

// itemFields are the fields in the line of a key. Only the key and the value are required.
var itemFields = []string{"key", "key_base64", "value", "value_base64", "etag", "writes", "ttl"}

// readJSON returns a new state with the keys of a backup in JSON. A key without an ETag gets a new
// one.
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
				return nil, Info{}, fmt.Errorf("%w: it uses JSON format %d, but this version only reads format 1",
					ErrBad, header.Format)
			}
			continue
		}
		if err := putJSON(m, raw); err != nil {
			return nil, Info{}, fmt.Errorf("%w: object %d: %w", ErrBad, n, err)
		}
	}
	if header.Format != 0 && header.Keys != m.Len() {
		return nil, Info{}, fmt.Errorf("%w: it contains %d keys but its first line says %d, "+
			`so it was truncated or edited; if you edited it, set "keys" to %d in that line`, ErrBad, m.Len(), header.Keys, m.Len())
	}
	if (header.Index|header.Term)>>counterBits != 0 {
		return nil, Info{}, fmt.Errorf("%w: the index or term in its first line is too large; remove that line", ErrBad)
	}
	if header.Term != 0 { // as with a binary backup, the new cluster continues after this entry
		m.Advance(header.Index, header.Term)
	}
	return m, header.Info, nil
}

// putJSON stores the key of one line.
func putJSON(m *kv.Machine, raw []byte) error {
	fields := make(map[string][]byte, 2)
	it := kv.Item{Writes: 1}
	err := kvjson.EachField(raw, itemFields, func(o *kvjson.Object, name string) (err error) {
		switch name {
		case "etag":
			it.Rev, err = readETag(o)
		case "writes":
			it.Writes, err = readWrites(o)
		case "ttl":
			it.Deadline, err = readTTL(o) // the cluster clock of a new state is 0
		default:
			plain := strings.TrimSuffix(name, "_base64")
			if fields[plain] != nil {
				return fmt.Errorf("expected either %s or %s_base64", plain, plain)
			}
			fields[plain], err = o.Value(name)
		}
		return err
	})
	if err != nil {
		return err
	}
	key := fields["key"]
	it.Value = fields["value"]
	if key == nil || it.Value == nil {
		return errors.New("expected a key and a value")
	}
	if err := input.CheckKey(key); err != nil {
		return err
	}
	if !m.Import(key, it) {
		return fmt.Errorf("duplicate key %q", key)
	}
	return nil
}

// counterBits limits the revisions, the index and the term in a backup, so that those of the new
// cluster cannot overflow.
const counterBits = 62

// readETag consumes an ETag, and returns its revision.
func readETag(o *kvjson.Object) (uint64, error) {
	text, err := o.Value("etag")
	if err != nil {
		return 0, err
	}
	rev, err := strconv.ParseUint(strings.Trim(string(text), `"`), 10, counterBits)
	if err != nil || rev == 0 {
		return 0, fmt.Errorf("invalid etag %q; use a dengine ETag or omit the field", text)
	}
	return rev, nil
}

// readWrites consumes the number of writes to a key.
func readWrites(o *kvjson.Object) (uint64, error) {
	n, err := o.Int("writes")
	if err != nil {
		return 0, err
	}
	if n < 1 {
		return 0, fmt.Errorf("invalid writes %d; use at least 1 or omit the field", n)
	}
	return uint64(n), nil
}

// readTTL consumes the time that a key has left, and returns it in nanoseconds.
func readTTL(o *kvjson.Object) (uint64, error) {
	text, err := o.Value("ttl")
	if err != nil {
		return 0, err
	}
	ttl, err := time.ParseDuration(string(text))
	if err != nil || ttl < 0 || ttl > kv.MaxTTL {
		return 0, fmt.Errorf("invalid ttl %q; use a duration between 0s and 8760h or omit the field", text)
	}
	return uint64(max(ttl, time.Millisecond)), nil
}
