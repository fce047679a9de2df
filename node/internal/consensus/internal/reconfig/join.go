package reconfig

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/lineage"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/kv"
	"go.uber.org/zap"
)

// A node with an empty data directory either bootstraps a cluster with the other nodes in its
// settings or joins an existing one; see membership.FirstStep. Either way it is a new member, and
// does not inherit the votes or acknowledgements of an earlier data directory with the same name.

// A Joiner manages the member id and cluster id of this node's data directory, and bootstraps or
// joins a cluster if the directory is empty.
type Joiner struct {
	JoinerConfig
	Port *peer.Port

	mu           sync.Mutex    // held while changing which cluster the directory belongs to
	bootstrapped bool          // whether this process bootstrapped the cluster
	admitted     chan struct{} // signalled when a member connects to us using our member id
	initRequests atomic.Int32  // number of standing requests; see RequestBootstrap
}

// JoinerConfig configures a Joiner. Package consensus supplies the callbacks.
type JoinerConfig struct {
	Dir           *datadir.Dir
	Local         membership.Server       // this node's entry in the configuration
	ListedNodes   []membership.Attributes // all nodes in the settings, including this one
	InitialCount  int                     // ListedNodes[:InitialCount] bootstrap the cluster; the rest join later
	Intent        membership.Intent       // what to do if all the listed nodes are empty
	JoinOnly      bool                    // see membership.Directory
	Incarnation   string                  // random id that changes on every restart
	Ctx           context.Context         // cancelled when the node stops
	Timeout       time.Duration           // applies to each step of a discovery request
	SetWaitReason func(string)            // tells operators what this node is waiting for
	Lineage       *lineage.Record
	Reconfigurer  func() *Reconfigurer // returns nil until raft has started
	Logger        *zap.Logger
}

// NewJoiner returns a Joiner for a data directory. It also opens the Raft port, because the two
// depend on each other: the port uses the Joiner to check callers, and the Joiner uses the port to
// contact other nodes. The caller must close Joiner.Port.
func NewJoiner(cfg JoinerConfig, portCfg peer.Config) (j *Joiner, err error) {
	j = &Joiner{JoinerConfig: cfg, admitted: make(chan struct{}, 1)}
	portCfg.Node = j
	j.Port, err = peer.Listen(portCfg)
	if err != nil {
		return nil, err
	}
	return j, nil
}

// indexOf returns the index of the named node in ListedNodes, or -1 if it is not listed.
func (j *Joiner) indexOf(name string) int {
	return slices.IndexFunc(j.ListedNodes, func(a membership.Attributes) bool { return a.Name == name })
}

// isFutureMember reports whether name is listed in the settings but is not an initial member.
func (j *Joiner) isFutureMember(name string) bool { return j.indexOf(name) >= j.InitialCount }

// Identity implements peer.Node.
func (j *Joiner) Identity() datadir.Identity { return j.Dir.Identity() }

// Receive responds to a discovery request. It implements peer.Node.
func (j *Joiner) Receive(req peer.DiscoveryRequest) peer.DiscoveryResponse {
	own := j.Identity()
	resp := j.Describe()
	if r := j.Reconfigurer(); r != nil && r.Replica.FSM.IsRemoved(req.Name) { // it may have joined after we read our settings
		resp.FutureNames = append(resp.FutureNames, req.Name)
	}
	if resp.IsLeader && req.Join != "" {
		resp.Refused = j.Reconfigurer().handleJoinRequest(req.Join)
	}
	return resp.SignedBy(own.Key, own.Cluster, req.Nonce)
}

// Describe returns what this node tells others about itself.
func (j *Joiner) Describe() peer.DiscoveryResponse {
	self := j.Self()
	own := j.Identity()
	resp := peer.DiscoveryResponse{
		Cluster:     self.Cluster,
		Member:      self.ID,
		Name:        self.Name,
		Incarnation: j.Incarnation,
		Address:     j.Local.Address(),
		Names:       j.initialNames(),
		Format:      kv.ReadableFormat,

		Generation:    own.Generation,
		Superseded:    j.Lineage.IsFenced(),
		LedAt:         j.Lineage.LedAt(),
		JoinOnly:      j.JoinOnly,
		InitRequested: j.initRequests.Load() > 0,
	}
	for _, m := range j.ListedNodes[j.InitialCount:] {
		resp.FutureNames = append(resp.FutureNames, m.Name)
	}
	if len(own.Predecessors) > 0 {
		resp.Origin = own.Origin().Cluster
	}

	if r := j.Reconfigurer(); r != nil {
		resp.Applied = r.Replica.FSM.Index.Load() // read first, so that Members is at least as recent
		resp.Members = make(map[string]string)
		for _, m := range r.Replica.Members() {
			resp.Members[m.ID] = m.Name
			resp.MemberAddrs = append(resp.MemberAddrs, m.Raft)
		}

		_, resp.IsLeader = r.Replica.LeaderTerm()
		if id, ok := r.Replica.OtherLeader(); ok {
			leader, _ := r.Replica.Members().Find(string(id))
			resp.LeaderAddr = leader.Raft
		}
	}
	return resp
}

// DescribeOthers returns what the other nodes in the settings say about themselves, keyed by name.
func (j *Joiner) DescribeOthers() map[string]peer.DiscoveryResponse { return j.discover("") }

// initialNames returns the names of the cluster's initial members.
func (j *Joiner) initialNames() (names []string) {
	for _, m := range j.ListedNodes[:j.InitialCount] {
		names = append(names, m.Name)
	}
	return names
}

// Self returns the identity of this node's data directory. Cluster is only set if the log is
// non-empty. Until raft has started, a directory that has joined a cluster is assumed to have a
// non-empty log.
func (j *Joiner) Self() membership.Self {
	self := membership.Self{ID: j.Local.ID, Name: j.Local.Name}
	empty := !j.Identity().Joined
	if r := j.Reconfigurer(); r != nil {
		empty = r.Replica.Raft.LastIndex() == 0
	}
	if !empty {
		self.Cluster = j.Identity().Cluster
	}
	return self
}

// members returns the members according to the local log, or nil if raft hasn't started yet.
func (j *Joiner) members() membership.Configuration {
	if r := j.Reconfigurer(); r != nil {
		return r.Replica.Members()
	}
	return nil
}

// AddressesOf returns every address at which a member might be reachable, or nil if the local log
// doesn't list it as a member.
func (j *Joiner) AddressesOf(id string) []string {
	if m, isMember := j.members().Find(id); isMember {
		return j.addresses(m)
	}
	return nil
}

// addresses returns the addresses to try for m: where it was last seen, its address in our
// settings, and its address in the configuration. A wrong address is harmless, because the
// handshake identifies the intended member.
func (j *Joiner) addresses(m membership.Server) (addrs []string) {
	var configured string
	if i := j.indexOf(m.Name); i >= 0 {
		configured = j.ListedNodes[i].Raft
	}
	for _, addr := range []string{j.Port.LastLocation(m.ID).Addr, configured, m.Raft} {
		if addr != "" && !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// NameOf returns a member's name, or "" if the local log doesn't list it as a member.
func (j *Joiner) NameOf(id string) string {
	m, _ := j.members().Find(id)
	return m.Name
}

// BootstrapOrJoin blocks until this node belongs to a cluster and can start raft. It returns the
// initial members if this node bootstrapped the cluster, and nil otherwise.
func (j *Joiner) BootstrapOrJoin() (initialMembers membership.Configuration, err error) {
	backoff := 20 * time.Millisecond
	var logged string
	for {
		step, reason, peers := j.firstStep(j.Intent)
		switch step {
		case membership.Bootstrap:
			return j.bootstrap(peers)
		case membership.Join:
			reason = "its data directory is empty, and it is waiting for a leader to admit it"
			if leader := j.requestJoin(); leader.Refused != "" {
				reason = fmt.Sprintf("its data directory is empty, and leader %s has refused to admit it: %s",
					leader.Name, leader.Refused)
			}
		}

		j.SetWaitReason(reason)
		if reason != logged {
			j.Logger.Info("waiting for peers", zap.String("phase", reason))
			logged = reason
		}

		select {
		case <-j.Ctx.Done():
			return nil, context.Cause(j.Ctx)
		case <-j.admitted:
			return nil, nil
		case <-time.After(backoff):
		}
		backoff = min(2*backoff, time.Second)
	}
}

// firstStep queries the nodes in the settings, and returns the result of membership.FirstStep along
// with their responses.
func (j *Joiner) firstStep(intent membership.Intent) (step membership.Step, reason string, peers map[string]peer.DiscoveryResponse) {
	peers = j.discover("")
	step, reason = membership.FirstStep(j.directory(), directories(peers), intent)
	return step, reason, peers
}

// directory describes this node's data directory as the others see it.
func (j *Joiner) directory() membership.Directory {
	return toDirectory(j.Describe())
}

func directories(peers map[string]peer.DiscoveryResponse) map[string]membership.Directory {
	out := make(map[string]membership.Directory)
	for name, resp := range peers {
		out[name] = toDirectory(resp)
	}
	return out
}

func toDirectory(resp peer.DiscoveryResponse) membership.Directory {
	return membership.Directory{
		Self:           membership.Self{Cluster: resp.Cluster, ID: resp.Member, Name: resp.Name},
		Empty:          resp.Cluster == "",
		InitialMembers: resp.Names,
		JoinOnly:       resp.JoinOnly,
		InitRequested:  resp.InitRequested,
	}
}

// discover sends a discovery request to every other node in the settings and returns the responses
// keyed by name. See peer.DiscoveryRequest for the meaning of join.
func (j *Joiner) discover(join string) map[string]peer.DiscoveryResponse {
	names := make(map[string]string) // address -> name
	for _, m := range j.ListedNodes {
		if m.Name != j.Local.Name {
			names[m.Raft] = m.Name
		}
	}

	responses := make(map[string]peer.DiscoveryResponse)
	addrs := slices.Collect(maps.Keys(names))
	req := peer.DiscoveryRequest{Name: j.Local.Name, Join: join}
	j.Port.DiscoverEach(j.Ctx, addrs, req, j.Timeout, func(addr string, resp peer.DiscoveryResponse) {
		if resp.Name != names[addr] {
			j.Logger.Warn("unexpected node at a peer's address; check the addresses in the settings",
				zap.String("expected", names[addr]), zap.String("found", resp.Name))
			return
		}
		responses[resp.Name] = resp
	})
	return responses
}

// bootstrap creates a cluster consisting of this node and the other initial members in peers. It
// does nothing if another cluster has admitted this node in the meantime.
func (j *Joiner) bootstrap(peers map[string]peer.DiscoveryResponse) (membership.Configuration, error) {
	members := membership.Configuration{j.Local}
	for _, m := range j.ListedNodes[:j.InitialCount] {
		resp, ok := peers[m.Name]
		if !ok {
			continue
		}
		attrs, err := membership.ParseAddress(resp.Member, resp.Address)
		if err != nil {
			return nil, fmt.Errorf("address of %s: %w", resp.Name, err)
		}
		members = append(members, membership.Server{ID: resp.Member, Attributes: attrs, Voter: true})
	}

	cluster := datadir.RandomID()
	j.mu.Lock()
	defer j.mu.Unlock()
	select {
	case <-j.admitted:
		return nil, nil
	default:
	}

	j.bootstrapped = true
	err := j.Dir.Update(func(id *datadir.Identity) {
		id.Cluster = cluster
		id.Key = datadir.NewKey()
	})
	if err != nil {
		return nil, err
	}
	j.Logger.Info("bootstrapped a new cluster", zap.String("cluster", cluster), zap.Int("members", len(members)))
	return members, nil
}

// requestJoin asks the other nodes to admit this node or update its addresses. If a leader rejects
// the request, its response is returned; otherwise the result is the zero value. A leader that
// accepts the request will connect to us; see Admit.
func (j *Joiner) requestJoin() (rejection peer.DiscoveryResponse) {
	reachedLeader := false
	handle := func(_ string, resp peer.DiscoveryResponse) {
		reachedLeader = reachedLeader || resp.IsLeader
		if resp.IsLeader && resp.Refused != "" {
			rejection = resp
		}
	}

	var leaders []string
	for name, resp := range j.discover(j.Local.Address()) {
		handle(name, resp)
		if resp.LeaderAddr != "" && !slices.Contains(leaders, resp.LeaderAddr) {
			leaders = append(leaders, resp.LeaderAddr)
		}
	}

	if !reachedLeader { // the leader may have joined after our settings were written
		j.Port.DiscoverEach(j.Ctx, leaders, peer.DiscoveryRequest{Join: j.Local.Address()}, j.Timeout, handle)
	}
	return rejection
}

// Admit implements peer.Node. When a member connects to an empty directory using the directory's
// member id, its cluster must have admitted us, so we join that cluster and store the key it sent.
// We refuse to do so while members of a different cluster are connected to raft, because their
// entries would end up in our log.
func (j *Joiner) Admit(h membership.Hello, lineage []datadir.Predecessor) error {
	if lineage != nil && !j.peerKnowsKey(lineage[0]) {
		return fmt.Errorf("%w: %s offered a key for cluster %s to %s, but none of the nodes in %s's settings has that key",
			peer.ErrKeyNotProven, h.From.Name, h.From.Cluster, j.Local.Name, j.Local.Name)
	}

	j.mu.Lock()
	defer j.mu.Unlock()

	adopt, err := membership.CheckHello(j.Self(), h)
	own := j.Identity().Cluster
	switch {
	case err != nil || adopt == "":
		return err
	case adopt == own: // we already received the key on an earlier connection
	case j.bootstrapped:
		return fmt.Errorf("%w: %s has just bootstrapped cluster %s, but %s belongs to cluster %s",
			membership.ErrOtherCluster, j.Local.Name, own, h.From.Name, adopt)
	case j.Port.HasRaftStreamsFrom(peer.Process{}):
		return fmt.Errorf("%w: members of cluster %s are connected to %s, but %s belongs to cluster %s",
			membership.ErrOtherCluster, own, j.Local.Name, h.From.Name, adopt)
	case lineage == nil:
		return fmt.Errorf("%w: %s now belongs to cluster %s", membership.ErrOtherCluster, j.Local.Name, own)
	default:
		err := j.Dir.Update(func(id *datadir.Identity) {
			id.Cluster = adopt
			id.Key = lineage[0].Key
			id.Generation = lineage[0].Generation
			id.Predecessors = lineage[1:]
		})
		if err != nil {
			return err
		}
		j.Logger.Info("joined a cluster", zap.String("cluster", adopt))
	}

	select {
	case j.admitted <- struct{}{}:
	default:
	}
	return nil
}

// peerKnowsKey reports whether any node in the settings knows the given cluster's key. Without this
// check, anyone could hand us a key.
func (j *Joiner) peerKnowsKey(c datadir.Predecessor) bool {
	for _, resp := range j.discover("") {
		if resp.KnowsKey(c.Key, c.Cluster) {
			return true
		}
	}
	return false
}
