package kvbinary_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"runtime"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/dengine/dengine/internal/protocol/kvbinary"
	"github.com/google/go-cmp/cmp"
)

type (
	op   = kvbinary.Op[string]
	item = kvbinary.Item[string]
)

// One message of each kind. Released clients depend on these bytes.
const (
	keys   = "\x02" + "\x01a" + "\x00"
	writes = "\x02" + "\x01p\x00\x01" + "\x01\x01a\x02\xff\"\x00" +
		"\x01t\x01\x06" + "\x00\x01a\xac\x02" + "\x02\x01b" + "\x03\x01c" + "\x04" + "\x05\x01d\x03\x00" + "\x06\x01e\x80\xa8\xd6\xb9\x07"
	results = "\x02" + "\xc8\x01\x01\x07\x00" + "\xa6\x03\x02\x00\x02{}"
	page    = "\x02\x01c\x01s\x01\x09" + "\x01a\x00\x07\x03\x02\x01v" + "\x01b\x01\x00\x00\x00\x00"
)

func encodePage(h kvbinary.Header, items []item) []byte {
	b := h.Append(nil)
	for _, it := range items {
		b = kvbinary.AppendItem(b, it)
	}
	return b
}

func readPage(r io.Reader) (h kvbinary.Header, items []item, err error) {
	h, err = kvbinary.ReadPage(r, func(it item) { items = append(items, it) })
	return h, items, err
}

// reencoders parse a message and encode the result.
var reencoders = map[string]func([]byte) ([]byte, error){
	keys: func(b []byte) ([]byte, error) {
		parsed, err := kvbinary.ParseKeys(b, 100)
		return kvbinary.AppendKeys(nil, parsed), err
	},
	writes: func(b []byte) ([]byte, error) {
		parsed, err := kvbinary.ParseWrites(b, 100, 100)
		return kvbinary.AppendWrites(nil, parsed), err
	},
	results: func(b []byte) ([]byte, error) {
		parsed, err := kvbinary.ParseResults(b, 2)
		return kvbinary.AppendResults(nil, parsed), err
	},
	page: func(b []byte) ([]byte, error) {
		h, items, err := readPage(iotest.HalfReader(bytes.NewReader(b)))
		return encodePage(h, items), err
	},
}

func TestEncodingIsStable(t *testing.T) {
	t.Parallel()
	for want, got := range map[string][]byte{
		keys: kvbinary.AppendKeys(nil, []string{"a", ""}),
		writes: kvbinary.AppendWrites(nil, []kvbinary.Write[string]{
			{IdempotencyKey: "p", Ops: []op{{Kind: kvbinary.Put, Key: "a", Value: "\xff\""}}},
			{IdempotencyKey: "t", IsTxn: true, Ops: []op{
				{Kind: kvbinary.If, Key: "a", ETag: 300},
				{Kind: kvbinary.Delete, Key: "b"},
				{Kind: kvbinary.DeletePrefix, Key: "c"},
				{Kind: kvbinary.DeleteAll},
				{Kind: kvbinary.Add, Key: "d", By: -2},
				{Kind: kvbinary.Touch, Key: "e", TTL: time.Second},
			}},
		}),
		results: kvbinary.AppendResults(nil, []kvbinary.Result{
			{Status: 200, Replayed: true, ETag: 7},
			{Status: 422, OutcomeUnknown: true, Body: []byte("{}")},
		}),
		page: encodePage(kvbinary.Header{Items: 2, Cursor: "c", Since: "s", More: true, Fit: 9},
			[]item{{Key: "a", Value: "v", ETag: 7, Writes: 3, TTL: 1}, {Key: "b", Queued: true}}),
	} {
		if string(got) != want {
			t.Errorf("encoded message = %q, want %q", got, want)
		}
	}
}

func TestOnlyWholeMessagesAreAccepted(t *testing.T) {
	t.Parallel()
	for message, reencode := range reencoders {
		if got, err := reencode([]byte(message)); string(got) != message {
			t.Errorf("%q was parsed as %q, %v", message, got, err)
		}
		if _, err := reencode([]byte(message + "\x00")); err == nil {
			t.Errorf("%q was accepted with another byte", message)
		}
		for n := range len(message) {
			if _, err := reencode([]byte(message[:n])); err == nil {
				t.Errorf("the truncated message %q was accepted", message[:n])
			}
		}
	}
}

func TestParsersLimitElements(t *testing.T) {
	t.Parallel()
	if _, err := kvbinary.ParseKeys([]byte(keys), 1); !errors.Is(err, kvbinary.ErrTooMany) {
		t.Errorf("too many keys: error = %v, want ErrTooMany", err)
	}
	if _, err := kvbinary.ParseWrites([]byte(writes), 1, 7); !errors.Is(err, kvbinary.ErrTooMany) {
		t.Errorf("too many writes: error = %v, want ErrTooMany", err)
	}
	if _, err := kvbinary.ParseWrites([]byte(writes), 2, 6); !errors.Is(err, kvbinary.ErrTooMany) {
		t.Errorf("too many operations in all: error = %v, want ErrTooMany", err)
	}
}

// This test counts the whole process's allocations, so it must not run in parallel.
func TestClaimedLengthsReserveLittleMemory(t *testing.T) {
	for _, claim := range []uint64{1 << 24, 1 << 30, 1 << 63} {
		number := binary.AppendUvarint(nil, claim)
		for name, parse := range map[string]func() error{
			"number of keys": func() error {
				_, err := kvbinary.ParseKeys(number, 1<<24)
				return err
			},
			"length of a page's cursor": func() error {
				_, _, err := readPage(bytes.NewReader(append([]byte{0}, number...)))
				return err
			},
		} {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			err := parse()
			runtime.ReadMemStats(&after)

			if !errors.Is(err, kvbinary.ErrMalformed) {
				t.Errorf("%s is %d: error = %v, want ErrMalformed", name, claim, err)
			}
			if allocated := after.TotalAlloc - before.TotalAlloc; allocated > 8<<20 {
				t.Errorf("%s is %d: allocated %d bytes, want at most 8 MiB", name, claim, allocated)
			}
		}
	}
}

func TestErrorSaysWhereRequestIsMalformed(t *testing.T) {
	t.Parallel()
	for body, want := range map[string]string{
		"\x01\x01k\x01\x01\x09":      "at byte 5: got 9, want at most 6",
		"\x01\x01k\x01\x01\x02\x03a": "at byte 7: want 3 bytes, but only 1 are left",
		"\x01\x01k\x00\x01\x04":      "write number 1 must be a transaction",
	} {
		if _, err := kvbinary.ParseWrites([]byte(body), 10, 10); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q: error = %v, want it to contain %q", body, err, want)
		}
	}
}

func TestValuesLargerThanBufferAreRead(t *testing.T) {
	t.Parallel()
	want := []item{{Key: "a", Value: string(bytes.Repeat([]byte("0123456"), 400_000)), ETag: math.MaxUint64}, {Key: "b"}}

	_, got, err := readPage(bytes.NewReader(encodePage(kvbinary.Header{Items: 2}, want)))
	if err != nil {
		t.Fatal(err)
	}
	if !cmp.Equal(want, got) {
		t.Error("the items differ from those that were encoded")
	}
}

// FuzzParsers checks that whatever is accepted survives being encoded and parsed again.
func FuzzParsers(f *testing.F) {
	for message := range reencoders {
		f.Add([]byte(message))
	}
	f.Add([]byte("\x01\x01k\x00\x01\x04")) // only a transaction can delete everything
	f.Add([]byte("\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"))

	f.Fuzz(func(t *testing.T, data []byte) {
		for _, reencode := range reencoders {
			once, err := reencode(data)
			if err != nil {
				continue
			}
			if len(once) > len(data) {
				t.Errorf("%q was parsed as the longer %q", data, once)
			}
			if twice, err := reencode(once); !bytes.Equal(once, twice) {
				t.Errorf("%q was parsed as %q, %v", once, twice, err)
			}
		}
	})
}

// FuzzWriteFitsInOverhead checks the bound that keeps a batch small enough for a proxy to retry.
func FuzzWriteFitsInOverhead(f *testing.F) {
	for kind := range uint8(kvbinary.Touch + 1) {
		f.Add(kind, "key", "value", int64(math.MinInt64))
	}

	f.Fuzz(func(t *testing.T, kind uint8, key, value string, n int64) {
		o := op{Kind: kvbinary.Kind(kind), Key: key, Value: value, ETag: uint64(n), By: n, TTL: time.Duration(n)}
		got := len(kvbinary.AppendWrites(nil, []kvbinary.Write[string]{{IdempotencyKey: key, Ops: []op{o}}}))
		limit := kvbinary.BatchOverhead + kvbinary.WriteOverhead + kvbinary.OpOverhead + 2*len(key) + len(value)
		if got > limit {
			t.Errorf("batch has %d bytes, want at most %d", got, limit)
		}
	})
}
