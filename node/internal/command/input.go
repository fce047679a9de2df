package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
)

// These limits only stop a command from filling the memory with the wrong input. A node's own limits
// depend on its max-value-bytes.
const (
	maxValueBytes     = 32 << 20  // the highest possible max-value-bytes
	maxTxnBytes       = 200 << 20 // such a value with every byte escaped
	maxResponsesBytes = 32 << 20  // a file written by doctor --save
)

// readInput reads up to limit bytes from the file at path, or from stdin if path is "-". It fails if
// there is more, or if ctx is done first.
func readInput(ctx context.Context, path string, limit int64) ([]byte, error) {
	return readUntilDone(ctx, func() ([]byte, error) {
		src := os.Stdin
		if path != stdioName {
			f, err := os.Open(path)
			if err != nil {
				return nil, err
			}
			defer f.Close()
			src = f
		}

		data, err := io.ReadAll(io.LimitReader(src, limit+1))
		if int64(len(data)) > limit {
			return nil, fmt.Errorf("the input is larger than the limit of %d MiB; check that it is the right file", limit>>20)
		}
		return data, err
	})
}

// readUntilDone returns the result of read, unless ctx is done first.
func readUntilDone[T any](ctx context.Context, read func() (T, error)) (T, error) {
	var value T
	done := make(chan error, 1)
	go func() { // the read can't be interrupted, so this goroutine may live until the process exits
		var err error
		value, err = read()
		done <- err
	}()

	select {
	case err := <-done:
		return value, err
	case <-ctx.Done():
		return *new(T), errors.New("interrupted while reading the input; nothing was written")
	}
}
