// Package backup writes, reads and verifies backups. A backup is a file containing a cluster's entire
// state as of one log index.
package backup

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"time"

	"github.com/dengine/dengine/internal/program/buildinfo"
	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/kv"
)

// A backup begins with a line that has magic and the Info as JSON. Then come the state, encoded as
// in a snapshot, and the SHA-256 of everything before, in 32 bytes. So a damaged or truncated
// backup is always recognised.
const magic = magicPrefix + "1 "

// magicPrefix is common to all versions of the binary format.
const magicPrefix = "dengine backup "

// gzipMagic identifies a gzip file (RFC 1952, section 2.3.1).
const gzipMagic = "\x1f\x8b"

// ErrBad says that the input is not a backup, or is incomplete or damaged.
var ErrBad = errors.New("not a complete backup")

// Info describes a backup.
type Info struct {
	Cluster string    `json:"cluster"` // whose data it holds
	Index   uint64    `json:"index"`   // log index of the state
	Term    uint64    `json:"term"`    // of the entry at Index
	Keys    int       `json:"keys"`
	Time    time.Time `json:"time"`
	Version string    `json:"version"` // of the node that wrote it
	// Lineage has the keys of the cluster and of its predecessors, with which a restored cluster
	// proves that it succeeds them.
	Lineage []datadir.Predecessor `json:"lineage,omitempty"`
}

// Write writes the state of a cluster with this lineage, with pauses that leave time for the node's
// own writes.
func Write(ctx context.Context, w io.Writer, lineage []datadir.Predecessor, view *kv.View) error {
	info, err := json.Marshal(Info{
		Cluster: lineage[0].Cluster,
		Index:   view.Index(),
		Term:    view.Term(),
		Keys:    view.Len(),
		Time:    time.Now().UTC(),
		Version: buildinfo.Version(),
		Lineage: lineage,
	})
	if err != nil {
		return err
	}
	sum := sha256.New()
	w = disk.Paced(w, ctx.Err, func(d time.Duration) { clock.Sleep(ctx, d) })
	all := io.MultiWriter(w, sum)
	if _, err := fmt.Fprintf(all, "%s%s\n", magic, info); err != nil {
		return err
	}
	if _, err := view.WriteTo(all); err != nil {
		return err
	}
	_, err = w.Write(sum.Sum(nil))
	return err
}

// Reader reads the state in a backup. Read returns io.EOF only if the checksum matches.
type Reader struct {
	Info
	br  *bufio.Reader
	sum hash.Hash
}

// Open reads the first line of a backup.
func Open(r io.Reader) (*Reader, error) {
	b := &Reader{br: bufio.NewReaderSize(r, 256<<10), sum: sha256.New()}
	head, err := b.br.ReadSlice('\n')
	if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, bufio.ErrBufferFull) {
		return nil, err
	}
	if bytes.HasPrefix(head, []byte(gzipMagic)) {
		return nil, fmt.Errorf("%w: it is compressed with gzip; decompress it first with gunzip", ErrBad)
	}
	if !bytes.HasPrefix(head, []byte(magicPrefix)) {
		return nil, fmt.Errorf("%w: it does not start with a dengine backup header; to import other data, "+
			`convert it to one JSON object per line, such as {"key":"a","value":"1"}`, ErrBad)
	}

	info, found := bytes.CutPrefix(head, []byte(magic))
	if !found || err != nil || json.Unmarshal(info, &b.Info) != nil {
		return nil, fmt.Errorf("%w: its first line is not a backup header that this version can read", ErrBad)
	}
	b.sum.Write(head)
	return b, nil
}

// Read implements io.Reader.
func (b *Reader) Read(p []byte) (int, error) {
	// The last bytes of the input are the checksum, so Read always holds that many back.
	last, err := b.br.Peek(sha256.Size + 1)
	if len(last) <= sha256.Size {
		switch {
		case !errors.Is(err, io.EOF):
			return 0, err
		case !bytes.Equal(last, b.sum.Sum(nil)):
			return 0, fmt.Errorf("%w: checksum mismatch; the file is truncated or damaged", ErrBad)
		}
		return 0, io.EOF
	}
	n, err := b.br.Read(p[:min(len(p), b.br.Buffered()-sha256.Size)])
	b.sum.Write(p[:n])
	return n, err
}

// Finish reads the rest of the backup, and verifies the checksum. err is the result of processing
// the state. If the checksum does not match, Finish returns that error instead, since it is the
// cause of err.
func (b *Reader) Finish(err error) error {
	if _, damage := io.Copy(io.Discard, b); damage != nil {
		return damage
	}
	return err
}

// ReadState reads the state and the description in a backup, which may be in JSON (see
// Reader.WriteJSON).
func ReadState(r io.Reader) (*kv.Machine, Info, error) {
	br := bufio.NewReaderSize(r, 256<<10)
	if first, err := br.Peek(1); err == nil && first[0] == '{' {
		return readJSON(br)
	}
	b, err := Open(br)
	if err != nil {
		return nil, Info{}, err
	}
	m, err := kv.ReadSnapshot(b)
	return m, b.Info, b.Finish(err)
}
