package httpserver

import "net/netip"

// Reserve is like Exchange.Reserve, for memory that is not tied to the end of one response. If it returns
// true, the caller must call Release.
func (s *Server) Reserve(client netip.Addr, bytes int) bool {
	return s.memory.TryAcquire(client, int64(bytes), int64(s.limits.Load().MemoryBytes))
}

// Release undoes Reserve.
func (s *Server) Release(client netip.Addr, bytes int) { s.memory.Release(client, int64(bytes)) }

// Server returns the server that received the request.
func (x *Exchange) Server() *Server { return x.server }
