package roster

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/membership"
	"github.com/dengine/dengine/node/internal/consensus/peer"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/kv"
	"go.uber.org/zap"
)

// A node with an empty data directory founds a cluster together with all nodes in its settings, or joins the existing one:
// see membership.FirstStep. In both cases, it is a new member. The votes and acknowledgements of an earlier data directory
// with the same name belong to another member.

// Joiner manages the identity of this node's data directory: its member id and its cluster. It brings an empty directory
// into a cluster.
type Joiner struct {
	JoinerConfig
	Port *peer.Port // must be set before FoundOrJoin

	mu       sync.Mutex             // held while the directory changes its cluster
	founded  bool                   // this process has founded the cluster
	admitted chan struct{}          // has an element once a member has connected to this node by its member id
	Roster   atomic.Pointer[Roster] // nil until raft runs
}

// JoinerConfig has the dependencies and settings of a Joiner.
type JoinerConfig struct {
	Dir       *datadir.Dir
	Own       membership.Server       // this node as an entry of a configuration
	Settings  []membership.Attributes // the nodes in the settings, including this one
	Founders  int                     // so many of the first Settings found a cluster; the rest continue their pattern
	MayFound  bool                    // an empty directory may found a cluster; otherwise it only joins one
	Run       string                  // random name of this run of the process
	Ctx       context.Context         // ends with the node
	Timeout   time.Duration           // for the answer to an inquiry
	Heartbeat time.Duration
	Phase     func(string) // called with a text for operators: what this node is waiting for
	Log       *zap.Logger
}

// NewJoiner returns the Joiner of a data directory. Its Port must be set before the port serves.
func NewJoiner(cfg JoinerConfig) *Joiner {
	return &Joiner{JoinerConfig: cfg, admitted: make(chan struct{}, 1)}
}

// indexOf returns the position of a name in the settings, or -1.
func (j *Joiner) indexOf(name string) int {
	return slices.IndexFunc(j.Settings, func(a membership.Attributes) bool { return a.Name == name })
}

// continuesPattern reports whether the settings have a name, but not as that of a founder.
func (j *Joiner) continuesPattern(name string) bool { return j.indexOf(name) >= j.Founders }

// Identity implements peer.Node.
func (j *Joiner) Identity() datadir.Identity { return j.Dir.Identity() }

// Receive answers an inquiry. It implements peer.Node.
func (j *Joiner) Receive(q peer.Inquiry) peer.Introduction {
	self, own := j.Self(), j.Dir.Identity()
	out := peer.Introduction{Cluster: self.Cluster, Member: self.ID, Name: self.Name, Run: j.Run, Address: j.Own.Address(), Format: kv.ReadableFormat}
	for _, m := range j.Settings[:j.Founders] {
		out.Names = append(out.Names, m.Name)
	}
	if r := j.Roster.Load(); r != nil {
		out.Members = make(map[string]string)
		for _, m := range r.Members() {
			out.Members[m.ID] = m.Name
		}
		if q.Join != "" {
			out.Leads, out.Refused = r.noteApplicant(q.Join)
		}
	}
	return out.SignedBy(own.Key, own.Cluster, q.Nonce)
}

// Self returns the identity of this node's data directory. The cluster is empty if the log is. Before raft runs, the log of
// a directory that has joined a cluster counts as not empty.
func (j *Joiner) Self() membership.Self {
	out := membership.Self{ID: j.Own.ID, Name: j.Own.Name}
	empty := !j.Dir.Identity().Joined
	if r := j.Roster.Load(); r != nil {
		empty = r.Raft.LastIndex() == 0
	}
	if !empty {
		out.Cluster = j.Dir.Identity().Cluster
	}
	return out
}

// AddressesOf returns all addresses at which a member may respond. It returns none if the node is not a member by this node's log.
func (j *Joiner) AddressesOf(id string) []string {
	if r := j.Roster.Load(); r != nil {
		if m, there := r.Members().Find(id); there {
			return r.addresses(m)
		}
	}
	return nil
}

// NameOf returns the name of a member, or "" if the node is not a member by this node's log.
func (j *Joiner) NameOf(id string) string {
	if r := j.Roster.Load(); r != nil {
		m, _ := r.Members().Find(id)
		return m.Name
	}
	return ""
}

// FoundOrJoin returns once this node belongs to a cluster and may run raft. If this node has just founded the cluster with
// others, founders has its members. Otherwise it is nil.
func (j *Joiner) FoundOrJoin() (founders membership.Configuration, err error) {
	pause, logged := 20*time.Millisecond, ""
	for {
		step, why, met := j.firstStep(j.MayFound)
		switch step {
		case membership.Found:
			return j.found(met)
		case membership.Join:
			why = "its directory is empty, and it waits for a leader to let it in"
			if leader, refused := j.askToJoin(); refused {
				why = fmt.Sprintf("its directory is empty, and leader %s does not let it in: %s", leader.Name, leader.Refused)
			}
		}
		if j.Phase(why); why != logged {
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

// firstStep asks the nodes in the settings, and returns what membership.FirstStep decides, and their responses.
func (j *Joiner) firstStep(mayFound bool) (step membership.Step, why string, met map[string]peer.Introduction) {
	met = j.inquire(peer.Inquiry{})
	directories := make(map[string]membership.Directory)
	for name, i := range met {
		directories[name] = membership.Directory{Self: membership.Self{Cluster: i.Cluster, ID: i.Member, Name: i.Name}, Empty: i.Cluster == "", Names: i.Names}
	}
	own := j.Receive(peer.Inquiry{})
	step, why = membership.FirstStep(membership.Directory{Self: j.Self(), Empty: true, Names: own.Names}, directories, mayFound)
	return step, why, met
}

// inquire sends an inquiry to all other nodes in the settings, and returns the responses by name.
func (j *Joiner) inquire(q peer.Inquiry) map[string]peer.Introduction {
	ctx, cancel := context.WithTimeout(j.Ctx, j.Timeout)
	defer cancel()
	names := make(map[string]string) // by address
	for _, m := range j.Settings {
		if m.Name != j.Own.Name {
			names[m.Raft] = m.Name
		}
	}
	out := make(map[string]peer.Introduction)
	j.Port.InquireEach(ctx, slices.Collect(maps.Keys(names)), q, func(addr string, i peer.Introduction) {
		if i.Name != names[addr] {
			j.Log.Warn("another node answers: check the addresses in the settings", zap.String("expected", names[addr]), zap.String("found", i.Name))
			return
		}
		out[i.Name] = i
	})
	return out
}

// found founds a cluster of this node and the other founders, which it has met, unless another cluster has admitted it in the meantime.
func (j *Joiner) found(met map[string]peer.Introduction) (membership.Configuration, error) {
	members := membership.Configuration{j.Own}
	for _, m := range j.Settings[:j.Founders] {
		i, isOther := met[m.Name]
		if !isOther {
			continue
		}
		attrs, err := membership.ParseAddress(i.Member, i.Address)
		if err != nil {
			return nil, fmt.Errorf("the address of %s: %w", i.Name, err)
		}
		members = append(members, membership.Server{ID: i.Member, Attributes: attrs, Voter: true})
	}
	cluster := datadir.RandomID()
	j.mu.Lock()
	defer j.mu.Unlock()
	select {
	case <-j.admitted:
		return nil, nil
	default:
	}
	j.founded = true
	if err := j.Dir.Change(func(i *datadir.Identity) { i.Cluster, i.Key = cluster, datadir.NewKey() }); err != nil {
		return nil, err
	}
	j.Log.Info("founded a new cluster", zap.String("cluster", cluster), zap.Int("members", len(members)))
	return members, nil
}

// askToJoin asks all other nodes to admit this one, or to note its new addresses, and returns the response of the leader if it
// refuses. Once a leader has admitted this node, it connects to it: see Admit.
func (j *Joiner) askToJoin() (refusing peer.Introduction, refused bool) {
	for _, i := range j.inquire(peer.Inquiry{Join: j.Own.Address()}) {
		if i.Leads && i.Refused != "" {
			return i, true
		}
	}
	return refusing, false
}

// Admit implements peer.Node. If a member connects to an empty directory by its member id, that member's cluster has
// admitted the directory. The member also sends the cluster's key. The directory then belongs to that cluster. Admit rejects
// the change while members of another cluster are connected to raft, because their entries would get into the log.
func (j *Joiner) Admit(h membership.Hello, lineage []datadir.Predecessor) error {
	if lineage != nil && !j.vouchedFor(lineage[0]) {
		return fmt.Errorf("%w: %s offers a key of cluster %s to %s, and no node in the settings of %s has that key",
			peer.ErrNoKey, h.From.Name, h.From.Cluster, j.Own.Name, j.Own.Name)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	adopt, err := membership.Receive(j.Self(), h)
	switch own := j.Identity().Cluster; {
	case err != nil || adopt == "":
		return err
	case adopt != own && j.founded:
		return fmt.Errorf("%w: %s has just founded cluster %s, and %s belongs to cluster %s", membership.ErrOtherCluster, j.Own.Name, own, h.From.Name, adopt)
	case adopt != own && j.Port.HasRaftStreamsOf(peer.Run{}):
		return fmt.Errorf("%w: members of cluster %s are connected to %s, and %s belongs to cluster %s", membership.ErrOtherCluster, own, j.Own.Name, h.From.Name, adopt)
	case adopt != own && lineage == nil:
		return fmt.Errorf("%w: %s belongs to cluster %s now", membership.ErrOtherCluster, j.Own.Name, own)
	case adopt != own:
		if err := j.Dir.Change(func(i *datadir.Identity) { i.Cluster, i.Key, i.Predecessors = adopt, lineage[0].Key, lineage[1:] }); err != nil {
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

// vouchedFor reports whether a node in the settings has the key of a cluster. Otherwise, any program could give this node a key.
func (j *Joiner) vouchedFor(c datadir.Predecessor) bool {
	for _, i := range j.inquire(peer.Inquiry{}) {
		if i.Knows(c.Key, c.Cluster) {
			return true
		}
	}
	return false
}
