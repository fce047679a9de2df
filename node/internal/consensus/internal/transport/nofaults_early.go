//go:build !faults

package transport

import "github.com/hashicorp/raft"

// earlyPipeline only changes the pipeline in builds with the tag faults.
func earlyPipeline(p raft.AppendPipeline) raft.AppendPipeline { return p }
