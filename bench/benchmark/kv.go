package benchmark

import (
	"fmt"
	"math/rand/v2"
)

// Value is a 256-byte value that needs no escaping in JSON.
const (
	valueChunk = "01234567" + "89abcdef" + "01234567" + "89abcdef"
	Value      = valueChunk + valueChunk + valueChunk + valueChunk + valueChunk + valueChunk + valueChunk + valueChunk
)

// Keys holds the 8-byte keys used by most benchmarks. They are precomputed because formatting a key
// takes longer than sending it.
var Keys = func() (all [1000]string) {
	for n := range all {
		all[n] = fmt.Sprintf("key%05d", n)
	}
	return all
}()

// RandomKey returns a random element of Keys.
func RandomKey() string { return Keys[rand.IntN(len(Keys))] }

// Get returns a copy of s that reads random keys from dengine. The keys must already exist.
func (s Stream) Get(query string) Stream {
	s.MinBody = len(Value)
	s.Next = func(server string, out []byte) []byte {
		return AppendHeaders(append(append(append(out, "GET /kv/"...), RandomKey()...), query...), server, "\r\n\r\n")
	}
	return s
}

// Put returns a copy of s that writes value to dengine, calling key to choose each key.
func (s Stream) Put(value string, key func() string) Stream {
	rest := fmt.Sprintf("\r\nContent-Length: %d\r\n\r\n%s", len(value), value)
	s.Next = func(server string, out []byte) []byte {
		return AppendHeaders(append(append(out, "PUT /kv/"...), key()...), server, rest)
	}
	return s
}

// AppendHeaders appends the HTTP version, the Host header and rest to out, which must end with a
// method and path. rest must start with the CRLF that terminates the Host header.
func AppendHeaders(out []byte, server, rest string) []byte {
	return append(append(append(out, " HTTP/1.1\r\nHost: "...), server...), rest...)
}

// Fill writes n keys to server, which should be the leader or a balancer.
func Fill(server string, n int, value string, key func(i int) string) error {
	const batch = 1000
	for first := 0; first < n; first += batch {
		next := first
		err := Stream{Servers: []string{server}, Connections: 64, InFlight: min(batch, n-first)}.Put(value, func() string {
			next++
			return key(next - 1)
		}).Once()
		if err != nil {
			return err
		}
	}
	return nil
}
