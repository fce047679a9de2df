package process

import (
	"bytes"
	"io"
	"os"
	"strings"
)

// logPart is the size of the last part of a log file that OpenLog reads, in bytes.
const logPart = 1 << 20

// Log reads the lines of a log file, while processes write to it.
type Log struct {
	file   *os.File
	offset int64
}

// OpenLog opens a log file at a position, or closer to the end if the rest is longer than a megabyte.
func OpenLog(path string, from int64) (*Log, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	end, _ := f.Seek(0, io.SeekEnd) // cannot fail for a file
	return &Log{f, max(from, end-logPart)}, nil
}

// Next returns the lines that were written since the previous call. It returns a line without its
// end only if no other is new.
func (l *Log) Next() []string {
	b, _ := io.ReadAll(io.NewSectionReader(l.file, l.offset, logPart)) // after an error, the next call continues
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

// shownLines is the number of lines that lastLines returns.
const shownLines = 8

// lastLines returns the lines that say why a process exited: its last lines, or the first lines of a
// Go panic, which ends with the stacks of other goroutines.
func lastLines(lines []string) []string {
	for i, line := range lines {
		if strings.HasPrefix(line, "panic: ") || strings.HasPrefix(line, "fatal error: ") {
			return lines[i:min(i+shownLines, len(lines))]
		}
	}
	return lines[max(0, len(lines)-shownLines):]
}
