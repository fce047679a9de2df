//go:build !faults

package transport

import "github.com/hashicorp/raft"

// injectEarlyAcks is a no-op unless built with the faults tag.
func injectEarlyAcks(p raft.AppendPipeline) raft.AppendPipeline { return p }
