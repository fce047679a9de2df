package kvbinary

import (
	"encoding/binary"
	"time"
)

// A Kind says what an Op does.
type Kind uint8

// The comments list the fields that each kind has. Their numbers are part of the format.
const (
	If           Kind = iota // Key, ETag; an ETag of 0 requires that the key does not exist
	Put                      // Key, Value, TTL
	Delete                   // Key
	DeletePrefix             // Key
	DeleteAll                // no fields
	Add                      // Key, By, TTL
	Touch                    // Key, TTL
)

// An Op is a condition or a change. Fields that its kind does not have are ignored.
type Op[T Bytes] struct {
	Kind       Kind
	Key, Value T
	ETag       uint64
	By         int64
	TTL        time.Duration // zero means none
}

// A Write is an element of a request to POST /kv/batch.
type Write[T Bytes] struct {
	IdempotencyKey T
	IsTxn          bool // if false, Ops is a single Put or Delete, which stands for a PUT or DELETE request
	Ops            []Op[T]
}

// The most bytes that each part of a batch takes, besides its keys, values and idempotency key.
const (
	BatchOverhead = maxLengthBytes
	WriteOverhead = 1 + 2*maxLengthBytes
	OpOverhead    = 1 + maxLengthBytes + 2*binary.MaxVarintLen64
)

// AppendWrites appends the body of a request to POST /kv/batch.
func AppendWrites[T Bytes](b []byte, writes []Write[T]) []byte {
	b = appendLength(b, len(writes))
	for _, w := range writes {
		b = appendBytes(b, w.IdempotencyKey)
		b = appendFlags(b, w.IsTxn)
		b = appendLength(b, len(w.Ops))
		for i := range w.Ops {
			b = w.Ops[i].append(b)
		}
	}
	return b
}

func (op *Op[T]) append(b []byte) []byte {
	b = append(b, byte(op.Kind))
	if op.Kind != DeleteAll {
		b = appendBytes(b, op.Key)
	}

	switch op.Kind {
	case If:
		b = binary.AppendUvarint(b, op.ETag)
	case Put:
		b = binary.AppendVarint(appendBytes(b, op.Value), int64(op.TTL))
	case Add:
		b = binary.AppendVarint(binary.AppendVarint(b, op.By), int64(op.TTL))
	case Touch:
		b = binary.AppendVarint(b, int64(op.TTL))
	}
	return b
}

// ParseWrites is the inverse of AppendWrites. maxOps applies to all the writes together. The result
// aliases body.
func ParseWrites(body []byte, maxWrites, maxOps int) ([]Write[[]byte], error) {
	p := parser{size: len(body), rest: body}
	writes := make([]Write[[]byte], p.count("writes", maxWrites))
	ops := make([]Op[[]byte], 0, len(writes))
	for i := range writes {
		w := &writes[i]
		w.IdempotencyKey = p.bytes()
		w.IsTxn = p.atMost(1) == 1

		start := len(ops)
		for range p.count("more conditions and changes", maxOps-start) {
			ops = append(ops, p.op())
		}
		w.Ops = ops[start:len(ops):len(ops)]

		isPlain := len(w.Ops) == 1 && (w.Ops[0].Kind == Put || w.Ops[0].Kind == Delete)
		if !w.IsTxn && !isPlain {
			p.malformed("write number %d must be a transaction, or a single put or delete", i+1)
		}
	}

	if err := p.end(); err != nil {
		return nil, err
	}
	return writes, nil
}

func (p *parser) op() (op Op[[]byte]) {
	op.Kind = Kind(p.atMost(uint64(Touch)))
	if op.Kind != DeleteAll {
		op.Key = p.bytes()
	}

	switch op.Kind {
	case If:
		op.ETag = p.number()
	case Put:
		op.Value = p.bytes()
		op.TTL = time.Duration(p.signed())
	case Add:
		op.By = p.signed()
		op.TTL = time.Duration(p.signed())
	case Touch:
		op.TTL = time.Duration(p.signed())
	}
	return op
}

// A Result is the response that a write in a batch would have received alone.
type Result struct {
	Status         int
	Replayed       bool
	OutcomeUnknown bool
	ETag           uint64 // zero if there is none
	Body           []byte // JSON; empty if it would be {}
}

// AppendResults appends the body of a response from POST /kv/batch.
func AppendResults(b []byte, results []Result) []byte {
	b = appendLength(b, len(results))
	for _, r := range results {
		b = appendLength(b, r.Status)
		b = appendFlags(b, r.Replayed, r.OutcomeUnknown)
		b = binary.AppendUvarint(b, r.ETag)
		b = appendBytes(b, r.Body)
	}
	return b
}

// ParseResults is the inverse of AppendResults. It fails unless there are exactly n results. They
// alias body.
func ParseResults(body []byte, n int) ([]Result, error) {
	p := parser{size: len(body), rest: body}
	if p.number() != uint64(n) {
		return nil, ErrMalformed
	}

	results := make([]Result, n)
	for i := range results {
		r := &results[i]
		r.Status = int(p.atMost(599))
		flags := p.number()
		r.Replayed, r.OutcomeUnknown = flags&1 != 0, flags&2 != 0
		r.ETag = p.number()
		r.Body = p.bytes()
		if r.Status < 200 {
			p.malformed("result number %d has the status %d", i+1, r.Status)
		}
	}

	if err := p.end(); err != nil {
		return nil, err
	}
	return results, nil
}
