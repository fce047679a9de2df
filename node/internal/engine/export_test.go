package engine

// Waiting returns the number of waiters in the key's queue.
func (n *Node) Waiting(key string) int { return n.queues.waiting(key) }

// Queues returns the number of keys that have a queue.
func (n *Node) Queues() int64 { return n.queues.count.Load() }
