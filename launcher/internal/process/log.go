package process

import (
	"bytes"
	"io"
	"os"
	"strings"
)

// maxTailBytes limits how far back from the end of a log file we read.
const maxTailBytes = 1 << 20

// A Log tails a log file that another process may still be writing.
type Log struct {
	file   *os.File
	offset int64
}

// OpenLog opens a log file for reading from the given offset. If more than a megabyte follows, it
// skips ahead to the last megabyte.
func OpenLog(path string, from int64) (*Log, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	end, _ := f.Seek(0, io.SeekEnd) // cannot fail for a regular file
	return &Log{f, max(from, end-maxTailBytes)}, nil
}

// Next returns the lines written since the previous call. A partial line is returned only if there
// are no complete ones. If the file has been truncated, Next starts again from its beginning.
func (l *Log) Next() []string {
	if info, err := l.file.Stat(); err == nil && info.Size() < l.offset {
		l.offset = 0
	}

	b, _ := io.ReadAll(io.NewSectionReader(l.file, l.offset, maxTailBytes)) // on error, the next call picks up where this one stopped
	if end := bytes.LastIndexByte(b, '\n') + 1; end > 0 {
		b = b[:end]
	}
	l.offset += int64(len(b))
	if len(b) == 0 {
		return nil
	}
	return strings.Split(strings.TrimSuffix(string(b), "\n"), "\n")
}

// Close closes the file.
func (l *Log) Close() { l.file.Close() }

// maxExcerptLines is the maximum number of lines that lastLines returns.
const maxExcerptLines = 8

// lastLines picks the lines most likely to explain why a process exited. These are normally the
// last few, but for a Go panic it returns the start of the trace, since the end only shows
// unrelated goroutines.
func lastLines(lines []string) []string {
	for i, line := range lines {
		if strings.HasPrefix(line, "panic: ") || strings.HasPrefix(line, "fatal error: ") {
			return lines[i:min(i+maxExcerptLines, len(lines))]
		}
	}
	return lines[max(0, len(lines)-maxExcerptLines):]
}
