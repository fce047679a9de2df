package http1_test

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http/httputil"
	"os"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/http/http1"
)

// flakyReader alternates between timing out and returning a single byte.
type flakyReader struct {
	*strings.Reader
	ready bool
}

func (r *flakyReader) Read(p []byte) (int, error) {
	r.ready = !r.ready
	if r.ready {
		return 0, os.ErrDeadlineExceeded
	}
	return r.Reader.Read(p[:1])
}

// decode decodes the chunked body at the start of in and also returns the remaining input.
func decode(in string) (body, rest string, err error) {
	from := &flakyReader{Reader: strings.NewReader(in)}
	chunks := http1.ChunkReader{From: bufio.NewReader(from)}
	var out bytes.Buffer
	err = os.ErrDeadlineExceeded
	for err == os.ErrDeadlineExceeded {
		_, err = out.ReadFrom(&chunks)
	}
	return out.String(), in[len(in)-from.Len():], err
}

var validChunks = []string{
	"2\r\nab\r\n0\r\n\r\n",
	"1\r\na\r\n1\r\nb\r\n000\r\n\r\n",
	"0000000000000002\r\nab\r\n0\r\n\r\n",
	"00000000000000000000000000000002\r\nab\r\n0\r\n\r\n",
	"2 \t; a = \"b;\\\"\" ;c\r\nab\r\n0;d\r\n\r\n",
	"2  \r\nab\r\n0\r\n\r\n",
	"2\r\nab\r\n0\r\nContent-Type: a\r\nB:\r\n\r\n",
}

func TestChunkReaderAcceptsOnlyValidEncoding(t *testing.T) {
	for _, in := range validChunks {
		body, rest, err := decode(in + "next")
		if err != nil {
			t.Errorf("decode(%q): %v", in, err)
		}
		if body != "ab" {
			t.Errorf("chunked input %q: decoded body = %q, want ab", in, body)
		}
		if rest != "next" {
			t.Errorf("chunked input %q: bytes left after the body = %q, want \"next\"", in, rest)
		}

		for n := range len(in) {
			if _, _, err := decode(in[:n]); err != io.ErrUnexpectedEOF {
				t.Errorf("decoding the truncated body %q: error = %v, want io.ErrUnexpectedEOF", in[:n], err)
			}
		}
	}

	many := strings.Repeat("0000000000000001;a=b\r\nx\r\n", 5000) + "0\r\n\r\n"
	body, _, err := decode(many)
	if err != nil {
		t.Errorf("decoding 5000 one-byte chunks: %v", err)
	}
	if len(body) != 5000 {
		t.Errorf("decoded %d bytes from one-byte chunks, want 5000", len(body))
	}

	for _, in := range []string{
		"\r\n", " 1\r\n", "+1\r\n", "-1\r\n", "0x1\r\n", "1 1\r\n", "1\n", "1\rx", "1;a\nb\r\n", "1;\x00\r\n",
		"8000000000000000\r\n", "10000000000000001\r\n", "1\r\nab\r\n", "1\r\na\n",
		"0\r\n\n", "0\r\nA: b\n\r\n", "0\r\nA: b\r\n c\r\n", "0\r\nA : b\r\n", "0\r\n: b\r\n", "0\r\nGET / HTTP/1.1\r\n",
		strings.Repeat("0", 20_000),
		"0\r\n" + strings.Repeat("A: b\r\n", 5000),
		strings.Repeat("1;"+strings.Repeat("a", 1000)+"\r\nx\r\n", 20),
	} {
		if _, _, err := decode(in); !errors.Is(err, http1.ErrBadChunks) {
			t.Errorf("decoding the malformed body %.40q: error = %v, want ErrBadChunks", in, err)
		}
	}
}

// checkDecodesAtOnce checks that the result does not depend on whether in arrives byte by byte or all at once.
func checkDecodesAtOnce(t *testing.T, in string) {
	t.Helper()
	want, wantRest, wantErr := decode(in)

	from := bufio.NewReaderSize(strings.NewReader(in), len(in))
	got, err := io.ReadAll(&http1.ChunkReader{From: from})
	rest, _ := io.ReadAll(from) // a strings.Reader cannot fail
	if !errors.Is(err, wantErr) {
		t.Fatalf("decoding %.60q at once: error = %v, want %v", in, err, wantErr)
	}
	if string(got) != want {
		t.Fatalf("decoding %.60q at once: body = %.60q, want %.60q", in, got, want)
	}
	if string(rest) != wantRest {
		t.Fatalf("decoding %.60q at once: unread = %.60q, want %.60q", in, rest, wantRest)
	}
}

func TestChunkReaderTreatsBufferedBoundariesLikeAnyOther(t *testing.T) {
	const data, end = "0123456789", "\r\n0\r\n\r\nnext"

	// Replace, insert and remove each byte of the framing between two chunks.
	for _, size := range []string{"a", "0A", "00a", "000a", "0000a"} {
		boundary := "\r\n" + size + "\r\n"
		for i := range len(boundary) {
			before := "1\r\nx" + boundary[:i]
			checkDecodesAtOnce(t, before+boundary[i+1:]+data+end)
			for c := range 256 {
				changed := before + string([]byte{byte(c)})
				checkDecodesAtOnce(t, changed+boundary[i+1:]+data+end)
				checkDecodesAtOnce(t, changed+boundary[i:]+data+end)
			}
		}
	}

	// Data can look like framing, also where a read ends.
	for size := 490; size < 530; size++ {
		checkDecodesAtOnce(t, fmt.Sprintf("%x\r\n", size+10)+strings.Repeat("x", size)+"\r\n1\r\nyyyyy"+end)
	}

	// A boundary counts against the limit on overhead.
	for padding := 240; padding < 260; padding++ {
		first := "1;" + strings.Repeat("a", 16<<10-4) + "\r\nx"
		checkDecodesAtOnce(t, first+"\r\n1\r\ny\r\n1;"+strings.Repeat("a", padding)+"\r\nz"+end)
	}
}

// FuzzChunks checks that ChunkReader agrees with the standard library on any body that both accept,
// that it does not matter how the body arrives, and that it can decode ChunkWriter's output.
func FuzzChunks(f *testing.F) {
	for _, in := range validChunks {
		f.Add(in)
	}

	f.Fuzz(func(t *testing.T, in string) {
		checkDecodesAtOnce(t, in)

		got, _, err := decode(in)
		want, stdErr := io.ReadAll(httputil.NewChunkedReader(strings.NewReader(in)))
		if err == nil && stdErr == nil && got != string(want) {
			t.Errorf("chunked input %q: decoded body = %q, want %q", in, got, want)
		}

		var encoded strings.Builder
		chunks := http1.ChunkWriter{To: &encoded}
		_, _ = io.WriteString(&chunks, in[:len(in)/2])
		_, _ = io.WriteString(&chunks, in[len(in)/2:])
		_ = chunks.Close()

		got, rest, err := decode(encoded.String())
		if err != nil {
			t.Fatalf("decode(%q): %v", encoded.String(), err)
		}
		if got != in {
			t.Errorf("body after a round trip = %q, want %q", got, in)
		}
		if rest != "" {
			t.Errorf("decode(%q) left %q unread", encoded.String(), rest)
		}
	})
}
