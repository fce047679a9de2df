package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/validate"
	"go.uber.org/zap"
)

// ErrMemberRunning means that a node that may have data is running at an old member's address, so
// the old cluster must not be replaced. It is always wrapped in an error that names the nodes.
var ErrMemberRunning = errors.New("still running")

// CheckClusterDown returns an error wrapping ErrMemberRunning if a node that may have data is
// running at an initial member's address, whatever its name. A future member's address may belong
// to a neighbouring cluster, so a node there counts only if it lists this one.
func CheckClusterDown(ctx context.Context, cfg engine.Config) error {
	running, err := runningNodes(ctx, cfg, cfg.FutureMembers)
	if err != nil {
		return err
	}

	return runningError(slices.DeleteFunc(running, func(n runningNode) bool {
		initial := slices.ContainsFunc(cfg.InitialCluster, func(m consensus.Member) bool { return m.Raft == n.addr })
		listsThisNode := slices.Contains(slices.AppendSeq(n.Names, maps.Values(n.Members)), cfg.Name)
		return !initial && !listsThisNode
	}))
}

// CheckMembersDown returns an error wrapping ErrMemberRunning if a node that may have data is
// running at an old member's address. Such a node is either that member or the result of an earlier
// recovery. The addresses come from both the log and the settings.
func (s *Survivor) CheckMembersDown(ctx context.Context) error {
	if err := validate.Context(ctx); err != nil {
		return err
	}
	running, err := runningNodes(ctx, s.cfg, s.Abandoned)
	if err != nil {
		return err
	}
	return runningError(running)
}

// A runningNode is a node that responded at addr and is not known to be empty.
type runningNode struct {
	peer.DiscoveryResponse
	addr     string
	queryErr error // if not nil, we know only that the node uses TLS
}

// runningError returns an error that names the nodes, or nil if there are none.
func runningError(nodes []runningNode) error {
	if len(nodes) == 0 {
		return nil
	}

	var names []string
	hint := ""
	for _, n := range nodes {
		names = append(names, cmp.Or(n.Name, "the node")+" at "+n.addr)
		if n.queryErr != nil && hint == "" {
			hint = fmt.Sprintf("\nCould not ask the node at %s whether it has data (%v). "+
				"It uses TLS, so this command needs --config and valid certificates.", n.addr, n.queryErr)
		}
	}

	subject := names[0] + " is"
	if last := len(names) - 1; last > 0 {
		subject = strings.Join(names[:last], ", ") + " and " + names[last] + " are"
	}
	return fmt.Errorf("%s %w%s", subject, ErrMemberRunning, hint)
}

// runningNodes queries the initial cluster's nodes, plus those listed in others, and returns the
// ones that may have data, sorted by name and address. An open port alone doesn't count, because it
// may belong to a proxy in front of a dead node.
func runningNodes(parent context.Context, cfg engine.Config, others []consensus.Member) ([]runningNode, error) {
	// Be generous, since a member on a busy host may be slow to respond and overlooking it would
	// lose its cluster's data.
	timeout := max(10*time.Second, peer.Timeout(cfg.HeartbeatTimeout))
	ctx, cancel := context.WithTimeout(parent, timeout)
	defer cancel()

	var store *certs.Store
	if cfg.Certs != "" {
		var err error
		store, err = certs.Open(cfg.Certs, certs.Node, time.Now, zap.NewNop())
		if err != nil {
			return nil, err
		}
	}

	addrs := make(map[string]bool)
	for _, m := range slices.Concat(cfg.InitialCluster, others) {
		addrs[m.Raft] = true
	}
	delete(addrs, "") // some members have no known address

	var mu sync.Mutex
	var found []runningNode
	var wg sync.WaitGroup
	for addr := range addrs {
		wg.Go(func() {
			dial := func(ctx context.Context) (net.Conn, error) {
				return cmp.Or[peer.Network](cfg.Network, peer.TCP{}).Dial(ctx, addr)
			}

			var resp peer.DiscoveryResponse
			conn, err := certs.Dial(ctx, store.Client(certs.Node, ""), certs.Both, dial)
			if err == nil {
				resp, err = peer.DiscoverOver(ctx, conn, peer.DiscoveryRequest{}, timeout)
			}

			// Without valid certificates we can't query a node, but we can still recognise one.
			mayHaveData := resp.Cluster != ""
			if err != nil {
				mayHaveData = certs.ClaimsToBeNode(ctx, dial)
			}
			if mayHaveData {
				mu.Lock()
				defer mu.Unlock()
				found = append(found, runningNode{resp, addr, err})
			}
		})
	}

	wg.Wait()
	if err := parent.Err(); err != nil { // a cancelled dial looks like a stopped node
		return nil, err
	}

	slices.SortFunc(found, func(a, b runningNode) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.addr, b.addr)) })
	return found, nil
}
