package roster

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/kv"
	"go.uber.org/zap"
)

// A node with an empty data directory bootstraps a cluster together with all nodes in its settings, or
// joins the existing one: see membership.FirstStep. In both cases, it is a new member. The votes
// and acknowledgements of an earlier data directory with the same name belong to another member.

// Joiner manages the identity of this node's data directory: its member id and its cluster. It
// brings an empty directory into a cluster.
type Joiner struct {
	JoinerConfig
	Port *peer.Port

	mu              sync.Mutex    // held while the directory changes its cluster
	hasBootstrapped bool          // this process has bootstrapped the cluster
	admitted        chan struct{} // has an element once a member has connected to this node by its member id
}

// JoinerConfig has the dependencies and settings of a Joiner.
type JoinerConfig struct {
	Dir           *datadir.Dir
	Own           membership.Server       // this node as an entry of a configuration
	ListedNodes   []membership.Attributes // the nodes in the settings, including this one
	InitialCount  int                     // the first ListedNodes bootstrap a cluster; the rest join later
	MayBootstrap  bool                    // an empty directory may bootstrap a cluster; otherwise it only joins one
	Incarnation   string                  // random id of this start of the process
	Ctx           context.Context         // cancelled when the node stops
	Timeout       time.Duration           // for each step of a discovery request
	SetWaitReason func(string)            // called with a text for operators: what this node is waiting for
	Roster        func() *Roster          // returns nil until raft runs
	Log           *zap.Logger
}

// NewJoiner returns the Joiner of a data directory. It also opens the Raft port, whose Node it is: the
// port asks the Joiner about callers, and the Joiner asks other nodes through the port. The caller must
// close Joiner.Port.
func NewJoiner(cfg JoinerConfig, port peer.Config) (j *Joiner, err error) {
	j = &Joiner{JoinerConfig: cfg, admitted: make(chan struct{}, 1)}
	port.Node = j
	j.Port, err = peer.Listen(port)
	if err != nil {
		return nil, err
	}
	return j, nil
}

// indexOf returns the position of a name in the settings, or -1.
func (j *Joiner) indexOf(name string) int {
	return slices.IndexFunc(j.ListedNodes, func(a membership.Attributes) bool { return a.Name == name })
}

// isFutureMember reports whether the settings list a name, but not among the initial members.
func (j *Joiner) isFutureMember(name string) bool { return j.indexOf(name) >= j.InitialCount }

// Identity implements peer.Node.
func (j *Joiner) Identity() datadir.Identity { return j.Dir.Identity() }

// Receive returns the response to a discovery request. It implements peer.Node.
func (j *Joiner) Receive(req peer.DiscoveryRequest) peer.DiscoveryResponse {
	self := j.Self()
	own := j.Identity()
	resp := peer.DiscoveryResponse{
		Cluster:     self.Cluster,
		Member:      self.ID,
		Name:        self.Name,
		Incarnation: j.Incarnation,
		Address:     j.Own.Address(),
		Names:       j.initialNames(),
		Format:      kv.ReadableFormat,
	}
	if r := j.Roster(); r != nil {
		resp.Applied = r.Replica.FSM.Index.Load() // before the members, which are then at least as new
		resp.Members = make(map[string]string)
		for _, m := range r.Replica.Members() {
			resp.Members[m.ID] = m.Name
		}
		if _, leads := r.Replica.Leading(); leads && req.Join != "" {
			resp.Leads = true
			resp.Refused = r.noteApplicant(req.Join)
		}
		if id, isOther := r.Replica.OtherLeader(); isOther && req.Join != "" {
			leader, _ := r.Replica.Members().Find(string(id))
			resp.LeaderAddr = leader.Raft
		}
	}
	return resp.SignedBy(own.Key, own.Cluster, req.Nonce)
}

// initialNames returns the names of the nodes that bootstrap a cluster.
func (j *Joiner) initialNames() (names []string) {
	for _, m := range j.ListedNodes[:j.InitialCount] {
		names = append(names, m.Name)
	}
	return names
}

// Self returns the identity of this node's data directory. The cluster is empty if the log is.
// Before raft runs, the log of a directory that has joined a cluster counts as not empty.
func (j *Joiner) Self() membership.Self {
	self := membership.Self{ID: j.Own.ID, Name: j.Own.Name}
	isEmpty := !j.Identity().Joined
	if r := j.Roster(); r != nil {
		isEmpty = r.Replica.Raft.LastIndex() == 0
	}
	if !isEmpty {
		self.Cluster = j.Identity().Cluster
	}
	return self
}

// members returns the members in this node's log, or nil if raft does not run yet.
func (j *Joiner) members() membership.Configuration {
	if r := j.Roster(); r != nil {
		return r.Replica.Members()
	}
	return nil
}

// AddressesOf returns all addresses at which a member may respond. It returns none if the node is
// not a member by this node's log.
func (j *Joiner) AddressesOf(id string) []string {
	if m, isMember := j.members().Find(id); isMember {
		return j.addresses(m)
	}
	return nil
}

// addresses returns all addresses at which a member may respond: its last known one, that of its
// name in this node's settings, and that in the configuration. Wrong addresses are harmless,
// because the handshake names the intended member.
func (j *Joiner) addresses(m membership.Server) (addrs []string) {
	var inSettings string
	if i := j.indexOf(m.Name); i >= 0 {
		inSettings = j.ListedNodes[i].Raft
	}
	for _, addr := range []string{j.Port.LastLocation(m.ID).Addr, inSettings, m.Raft} {
		if addr != "" && !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// NameOf returns the name of a member, or "" if the node is not a member by this node's log.
func (j *Joiner) NameOf(id string) string {
	m, _ := j.members().Find(id)
	return m.Name
}

// BootstrapOrJoin returns once this node belongs to a cluster and may run raft. If this node has just
// bootstrapped the cluster with others, initialMembers has its members. Otherwise it is nil.
func (j *Joiner) BootstrapOrJoin() (initialMembers membership.Configuration, err error) {
	pause := 20 * time.Millisecond
	var logged string
	for {
		step, why, met := j.firstStep(j.MayBootstrap)
		switch step {
		case membership.Bootstrap:
			return j.bootstrap(met)
		case membership.Join:
			why = "its data directory is empty, and it is waiting for a leader to admit it"
			if leader := j.askToJoin(); leader.Refused != "" {
				why = fmt.Sprintf("its data directory is empty, and leader %s has refused to admit it: %s", leader.Name, leader.Refused)
			}
		}
		j.SetWaitReason(why)
		if why != logged {
			j.Log.Info("waiting for peers", zap.String("phase", why))
			logged = why
		}
		select {
		case <-j.Ctx.Done():
			return nil, context.Cause(j.Ctx)
		case <-j.admitted:
			return nil, nil
		case <-time.After(pause):
		}
		pause = min(2*pause, time.Second)
	}
}

// firstStep asks the nodes in the settings, and returns what membership.FirstStep decides, and
// their responses.
func (j *Joiner) firstStep(mayBootstrap bool) (step membership.Step, why string, met map[string]peer.DiscoveryResponse) {
	met = j.discover("")
	others := make(map[string]membership.Directory)
	for name, resp := range met {
		others[name] = membership.Directory{
			Self:           membership.Self{Cluster: resp.Cluster, ID: resp.Member, Name: name},
			Empty:          resp.Cluster == "",
			InitialMembers: resp.Names,
		}
	}
	own := membership.Directory{Self: j.Self(), Empty: true, InitialMembers: j.initialNames()}
	step, why = membership.FirstStep(own, others, mayBootstrap)
	return step, why, met
}

// discover sends a discovery request to all other nodes in the settings, and returns the responses by
// name. join is the value of peer.DiscoveryRequest.Join.
func (j *Joiner) discover(join string) map[string]peer.DiscoveryResponse {
	names := make(map[string]string) // by address
	for _, m := range j.ListedNodes {
		if m.Name != j.Own.Name {
			names[m.Raft] = m.Name
		}
	}
	responses := make(map[string]peer.DiscoveryResponse)
	addrs := slices.Collect(maps.Keys(names))
	j.Port.DiscoverEach(j.Ctx, addrs, peer.DiscoveryRequest{Join: join}, j.Timeout, func(addr string, resp peer.DiscoveryResponse) {
		if resp.Name != names[addr] {
			j.Log.Warn("unexpected node at a peer's address; check the addresses in the settings",
				zap.String("expected", names[addr]), zap.String("found", resp.Name))
			return
		}
		responses[resp.Name] = resp
	})
	return responses
}

// bootstrap creates a cluster of this node and the other initial members, which it has met, unless
// another cluster has admitted it in the meantime.
func (j *Joiner) bootstrap(met map[string]peer.DiscoveryResponse) (membership.Configuration, error) {
	members := membership.Configuration{j.Own}
	for _, m := range j.ListedNodes[:j.InitialCount] {
		resp, isOther := met[m.Name]
		if !isOther {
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
	j.hasBootstrapped = true
	err := j.Dir.Change(func(id *datadir.Identity) {
		id.Cluster = cluster
		id.Key = datadir.NewKey()
	})
	if err != nil {
		return nil, err
	}
	j.Log.Info("bootstrapped a new cluster", zap.String("cluster", cluster), zap.Int("members", len(members)))
	return members, nil
}

// askToJoin asks all other nodes to admit this one, or to note its new addresses. It returns the
// response of a leader that refuses, or the zero value. Once a leader has admitted this node, it
// connects to it: see Admit.
func (j *Joiner) askToJoin() (refusal peer.DiscoveryResponse) {
	hasAskedLeader := false
	note := func(_ string, resp peer.DiscoveryResponse) {
		hasAskedLeader = hasAskedLeader || resp.Leads
		if resp.Leads && resp.Refused != "" {
			refusal = resp
		}
	}
	var leaders []string
	for name, resp := range j.discover(j.Own.Address()) {
		note(name, resp)
		if resp.LeaderAddr != "" && !slices.Contains(leaders, resp.LeaderAddr) {
			leaders = append(leaders, resp.LeaderAddr)
		}
	}
	if !hasAskedLeader { // the settings may be older than the member that leads
		j.Port.DiscoverEach(j.Ctx, leaders, peer.DiscoveryRequest{Join: j.Own.Address()}, j.Timeout, note)
	}
	return refusal
}

// Admit implements peer.Node. If a member connects to an empty directory by its member id, that
// member's cluster has admitted the directory. The member also sends the cluster's key. The
// directory then belongs to that cluster. Admit rejects the change while members of another cluster
// are connected to raft, because their entries would get into the log.
func (j *Joiner) Admit(h membership.Hello, lineage []datadir.Predecessor) error {
	if lineage != nil && !j.isVouchedFor(lineage[0]) {
		return fmt.Errorf("%w: %s offered a key for cluster %s to %s, but none of the nodes in %s's settings has that key",
			peer.ErrNoKey, h.From.Name, h.From.Cluster, j.Own.Name, j.Own.Name)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	adopt, err := membership.Receive(j.Self(), h)
	own := j.Identity().Cluster
	switch {
	case err != nil || adopt == "":
		return err
	case adopt == own: // an earlier connection has brought the key
	case j.hasBootstrapped:
		return fmt.Errorf("%w: %s has just bootstrapped cluster %s, but %s belongs to cluster %s",
			membership.ErrOtherCluster, j.Own.Name, own, h.From.Name, adopt)
	case j.Port.HasRaftStreamsOf(peer.Process{}):
		return fmt.Errorf("%w: members of cluster %s are connected to %s, but %s belongs to cluster %s",
			membership.ErrOtherCluster, own, j.Own.Name, h.From.Name, adopt)
	case lineage == nil:
		return fmt.Errorf("%w: %s now belongs to cluster %s", membership.ErrOtherCluster, j.Own.Name, own)
	default:
		err := j.Dir.Change(func(id *datadir.Identity) {
			id.Cluster = adopt
			id.Key = lineage[0].Key
			id.Generation = lineage[0].Generation
			id.Predecessors = lineage[1:]
		})
		if err != nil {
			return err
		}
		j.Log.Info("joined a cluster", zap.String("cluster", adopt))
	}
	select {
	case j.admitted <- struct{}{}:
	default:
	}
	return nil
}

// isVouchedFor reports whether a node in the settings has the key of a cluster. Otherwise, any
// program could give this node a key.
func (j *Joiner) isVouchedFor(c datadir.Predecessor) bool {
	for _, resp := range j.discover("") {
		if resp.Knows(c.Key, c.Cluster) {
			return true
		}
	}
	return false
}
