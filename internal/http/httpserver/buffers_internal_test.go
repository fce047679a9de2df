package httpserver

import "testing"

func TestPooledBufferFitsWithLittleWaste(t *testing.T) {
	t.Parallel()
	for size := minPooledBytes; size <= maxPooledBytes; size++ {
		class, capacity := sizeClass(size)
		if capacity < size || capacity > size+size/4 {
			t.Fatalf("capacity for %d bytes = %d, want up to a quarter more", size, capacity)
		}
		if returnedTo, _ := sizeClass(capacity); returnedTo != class {
			t.Fatalf("a buffer for %d bytes is taken from pool %d and returned to pool %d", size, class, returnedTo)
		}
		if class >= len(bufferPools) {
			t.Fatalf("there is no pool %d for %d bytes", class, size)
		}
	}
}
