package benchmark

import (
	"fmt"
	"math/rand/v2"
)

// Value is a value with 256 B, which JSON does not change.
const (
	eighth = "01234567" + "89abcdef" + "01234567" + "89abcdef"
	Value  = eighth + eighth + eighth + eighth + eighth + eighth + eighth + eighth
)

// Keys has the keys of most measurements, with 8 B each. They are computed in advance, because that
// takes longer than to send one.
var Keys = func() (all [1000]string) {
	for n := range all {
		all[n] = fmt.Sprintf("key%05d", n)
	}
	return all
}()

// RandomKey returns one of Keys.
func RandomKey() string { return Keys[rand.IntN(len(Keys))] }

// Get returns the stream with requests to dengine that read random keys, whose values must be there.
func (s Stream) Get(query string) Stream {
	s.MinBody = len(Value)
	s.Next = func(server string, out []byte) []byte {
		return AppendHead(append(append(append(out, "GET /kv/"...), RandomKey()...), query...), server, "\r\n\r\n")
	}
	return s
}

// Put returns the stream with requests to dengine that write a value.
func (s Stream) Put(value string, key func() string) Stream {
	rest := fmt.Sprintf("\r\nContent-Length: %d\r\n\r\n%s", len(value), value)
	s.Next = func(server string, out []byte) []byte {
		return AppendHead(append(append(out, "PUT /kv/"...), key()...), server, rest)
	}
	return s
}

// AppendHead completes a head that has a method and a path. rest begins with the end of the line
// "Host".
func AppendHead(out []byte, server, rest string) []byte {
	return append(append(append(out, " HTTP/1.1\r\nHost: "...), server...), rest...)
}

// Fill writes n keys to the leader of a cluster, or to its balancer.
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
