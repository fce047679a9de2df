package httpserver

import (
	"math/bits"
	"slices"
	"sync"
)

// Allocating, clearing and collecting a buffer for each batch of documents would take about a tenth
// of a server's CPU time, so buffers in this range are reused.
const (
	minPooledBytes = 4 << 10
	maxPooledBytes = 1 << 20
)

// bufferPools has four sizes for each power of two, so that a buffer is at most a quarter larger
// than what Limits.MemoryBytes was charged for it. Each pool holds *[]byte values.
var bufferPools [4 * 21]sync.Pool

// sizeClass returns the index of the pool for a size, and the capacity of its buffers.
func sizeClass(size int) (class, capacity int) {
	last := max(size, minPooledBytes) - 1
	shift := bits.Len(uint(last)) - 3
	return 4*shift + last>>shift, (last>>shift + 1) << shift
}

// Borrow returns an empty buffer with the given capacity, which is valid until the response has been
// sent. Its memory may still hold another request's data. Borrow does not call Reserve.
func (x *Exchange) Borrow(size int) []byte {
	if size > maxPooledBytes {
		return make([]byte, 0, size)
	}

	class, capacity := sizeClass(size)
	buffer, ok := bufferPools[class].Get().(*[]byte)
	if !ok {
		buffer = new(make([]byte, 0, capacity))
	}
	x.borrowed = append(x.borrowed, buffer)
	return (*buffer)[:0:size]
}

// growBody moves x.Body to a buffer with the given capacity.
func (x *Exchange) growBody(size int) {
	outgrown := len(x.borrowed)
	x.Body = append(x.Borrow(size), x.Body...)
	x.returnBuffers(outgrown)
}

// returnBuffers returns the n oldest of the buffers that x has borrowed.
func (x *Exchange) returnBuffers(n int) {
	for _, buffer := range x.borrowed[:n] {
		class, _ := sizeClass(cap(*buffer))
		bufferPools[class].Put(buffer)
	}
	x.borrowed = slices.Delete(x.borrowed, 0, n)
}
