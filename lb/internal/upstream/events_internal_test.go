package upstream

import (
	"slices"
	"strings"
	"testing"
)

type fakeMemory struct{ used, limit int }

func (m *fakeMemory) reserve(bytes int) bool {
	if m.used+bytes > m.limit {
		return false
	}
	m.used += bytes
	return true
}

func (m *fakeMemory) release(bytes int) { m.used -= bytes }

func TestEventWriterCanAlwaysResumeUnlessItHadNoRoom(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("x", 2*freeEventBytes)
	stream := "id: 1\ndata: a\n\nid: 2\ndata: " + large + "\n\nid: 3\nevent: e\ndata: c\n\nid: 4\ndata: " + large + "\n\n"

	for _, limit := range []int{0, 1 << 20} {
		for _, size := range []int{1, 2, 7, 1000, 20_000, 50_000, len(stream)} {
			var out strings.Builder
			memory := &fakeMemory{limit: limit}
			w := &eventWriter{out: &out, memory: memory}

			received, whole, id := 0, 0, ""
			for part := range slices.Chunk([]byte(stream), size) {
				if _, err := w.Write(part); err != nil {
					t.Fatal(err)
				}
				for end := received + 1; end <= received+len(part); end++ {
					if strings.HasSuffix(stream[:end], "\n\n") {
						whole, id = end, stream[whole+len("id: "):][:1]
					}
				}
				received += len(part)

				switch {
				case w.isPassing && (limit > 0 || out.Len() != received):
					t.Fatalf("writes of %d, memory %d: passed on %d of %d bytes", size, limit, out.Len(), received)
				case w.isPassing:
				case out.Len() != whole || string(w.lastID) != id:
					t.Fatalf("writes of %d, memory %d: sent %d bytes up to ID %q, want %d and %q", size, limit, out.Len(), w.lastID, whole, id)
				}
			}

			if out.String() != stream {
				t.Errorf("writes of %d, memory %d: the output differs from the input", size, limit)
			}
			if memory.used != 0 {
				t.Errorf("writes of %d, memory %d: %d bytes are still reserved", size, limit, memory.used)
			}
		}
	}
}
