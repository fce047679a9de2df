package datadir

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"

	"github.com/dengine/dengine/node/internal/disk"
)

// checksummed is the envelope for the small JSON files in a data directory. Sum is computed over
// Data with whitespace removed.
type checksummed struct {
	Sum  string          `json:"crc32c"`
	Data json.RawMessage `json:"data"`
}

func checksum(b []byte) string {
	return fmt.Sprintf("%08x", crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
}

// ReadJSON decodes a file written by WriteJSON into v. dir is the enclosing data directory. If the
// file is missing, the error wraps os.ErrNotExist. Other errors are wrapped by Unreadable.
func ReadJSON(dir, path string, v any) error {
	b, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return err
	}
	if err != nil {
		return Unreadable(dir, path, err)
	}

	if err := decodeChecksummed(b, v); err != nil {
		return Unreadable(dir, path, err)
	}
	return nil
}

func decodeChecksummed(b []byte, v any) error {
	var file checksummed
	if err := json.Unmarshal(b, &file); err != nil {
		return err
	}

	var compact bytes.Buffer
	err := json.Compact(&compact, file.Data)
	if err != nil || file.Sum != checksum(compact.Bytes()) {
		return errors.New("the file's checksum does not match or is missing")
	}
	return json.Unmarshal(file.Data, v)
}

// WriteJSON atomically replaces the file at path with a checksummed JSON encoding of v. A crash
// leaves either the old or the new version.
func WriteJSON(path string, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	file := checksummed{Sum: checksum(data), Data: data}
	b, _ := json.MarshalIndent(file, "", "  ") // cannot fail, since data is valid JSON
	return disk.Replace(path, append(b, '\n'))
}
