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
	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/kv"
)

// magic marks the start of a binary backup. A backup consists of:
//
//   - a header line containing magic and the JSON-encoded Info
//   - the state, in snapshot encoding
//   - a 32-byte SHA-256 checksum of the above, to detect corruption and truncation
const magic = magicPrefix + "1 "

// magicPrefix is common to all versions of the binary format.
const magicPrefix = "dengine backup "

// gzipMagic identifies a gzip file (RFC 1952, section 2.3.1).
const gzipMagic = "\x1f\x8b"

// ErrInvalid is returned if the input is truncated, damaged or not a backup at all.
var ErrInvalid = errors.New("not a complete backup")

// Info describes a backup.
type Info struct {
	Cluster string    `json:"cluster"` // ID of the cluster that was backed up
	Index   uint64    `json:"index"`   // last log index included in the backup
	Term    uint64    `json:"term"`    // term of the entry at Index
	Keys    int       `json:"keys"`
	Time    time.Time `json:"time"`
	Version string    `json:"version"` // version of the node that wrote the backup
	// RequiresTokens repeats that part of the state, because a JSON backup has nowhere else to keep it.
	RequiresTokens bool `json:"requires_tokens,omitempty"`
	// Lineage contains the keys of the cluster and its predecessors. A restored cluster uses them
	// to prove that it is their successor.
	Lineage []datadir.Predecessor `json:"lineage,omitempty"`
}

// Write writes a backup of view to w, recording lineage in the header, as fast as w accepts it.
func Write(ctx context.Context, w io.Writer, lineage []datadir.Predecessor, view *kv.View) error {
	return WritePaced(ctx, w, lineage, view, func(time.Duration) {})
}

// WritePaced is like Write, but calls pause as disk.Paced does, so that the backup need not hold up the
// node's own writes.
func WritePaced(ctx context.Context, w io.Writer, lineage []datadir.Predecessor, view *kv.View, pause func(time.Duration)) error {
	info, err := json.Marshal(Info{
		Cluster: lineage[0].Cluster,
		Index:   view.Index(),
		Term:    view.Term(),
		Keys:    view.Len(),
		Time:    time.Now().UTC(),
		Version: buildinfo.Version(),
		Lineage: lineage,

		RequiresTokens: view.RequiresTokens(),
	})
	if err != nil {
		return err
	}

	sum := sha256.New()
	hashed := io.MultiWriter(w, sum)
	if _, err := fmt.Fprintf(hashed, "%s%s\n", magic, info); err != nil {
		return err
	}
	if _, err := view.WriteTo(disk.Paced(hashed, ctx.Err, pause)); err != nil {
		return err
	}

	_, err = w.Write(sum.Sum(nil))
	return err
}

// Reader reads the state from a backup. Its Read method returns io.EOF only if the checksum
// matches.
type Reader struct {
	Info
	br  *bufio.Reader
	sum hash.Hash
}

// Open parses the backup header from r and returns a Reader for the state that follows.
func Open(r io.Reader) (*Reader, error) {
	b := &Reader{br: bufio.NewReaderSize(r, 256<<10), sum: sha256.New()}
	header, err := b.br.ReadSlice('\n')
	if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, bufio.ErrBufferFull) {
		return nil, err
	}

	if len(header) == 0 {
		return nil, fmt.Errorf("%w: it is empty", ErrInvalid)
	}
	if bytes.HasPrefix(header, []byte(gzipMagic)) {
		return nil, fmt.Errorf("%w: it is compressed with gzip; decompress it first with gunzip", ErrInvalid)
	}
	if !bytes.HasPrefix(header, []byte(magicPrefix)) {
		return nil, fmt.Errorf("%w: it does not start with a dengine backup header; to import other data, "+
			`convert it to one JSON object per line, such as {"key":"a","value":"1"}`, ErrInvalid)
	}

	info, found := bytes.CutPrefix(header, []byte(magic))
	if !found || err != nil || json.Unmarshal(info, &b.Info) != nil {
		return nil, fmt.Errorf("%w: its first line is not a backup header that this version can read", ErrInvalid)
	}

	b.sum.Write(header)
	return b, nil
}

// Read implements io.Reader.
func (b *Reader) Read(p []byte) (int, error) {
	// The input ends with the checksum, so always leave enough bytes in the buffer for it.
	tail, err := b.br.Peek(sha256.Size + 1)
	if len(tail) <= sha256.Size {
		switch {
		case !errors.Is(err, io.EOF):
			return 0, err
		case !bytes.Equal(tail, b.sum.Sum(nil)):
			return 0, fmt.Errorf("%w: checksum mismatch; the file is truncated or damaged", ErrInvalid)
		}
		return 0, io.EOF
	}

	n, err := b.br.Read(p[:min(len(p), b.br.Buffered()-sha256.Size)])
	b.sum.Write(p[:n])
	return n, err
}

// Finish consumes the rest of the backup and verifies the checksum. The caller passes in any error
// from decoding the state. Finish returns that error unless verification fails, since a bad
// checksum would be the root cause.
func (b *Reader) Finish(err error) error {
	if _, readErr := io.Copy(io.Discard, b); readErr != nil {
		return readErr
	}
	return err
}

// ReadState loads the state and metadata from a backup in either the binary or the JSON format; see
// Reader.WriteJSON.
func ReadState(r io.Reader) (*kv.Machine, Info, error) {
	br := bufio.NewReaderSize(r, 256<<10)
	isJSON, err := detectJSON(br)
	if err != nil {
		return nil, Info{}, err
	}
	if isJSON {
		return readJSON(br)
	}

	b, err := Open(br)
	if err != nil {
		return nil, Info{}, err
	}
	m, err := kv.ReadSnapshot(b)
	return m, b.Info, b.Finish(err)
}

// ReadInfo reads only the header of a backup in either format. It returns the zero Info if the input
// has no header, and an error only if r does.
func ReadInfo(r io.Reader) (Info, error) {
	src := &errorRecorder{Reader: r}
	br := bufio.NewReaderSize(src, 256<<10)
	if isJSON, _ := detectJSON(br); isJSON {
		info := readJSONHeader(br)
		return info, src.err
	}

	b, err := Open(br)
	if err != nil {
		return Info{}, src.err
	}
	return b.Info, src.err
}

// An errorRecorder remembers why a read failed, to tell that from input that cannot be parsed.
type errorRecorder struct {
	io.Reader
	err error
}

func (r *errorRecorder) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		r.err = err
	}
	return n, err
}
