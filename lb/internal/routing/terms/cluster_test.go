package terms

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
)

// Each case feeds the balancer a series of steps and checks which cluster it serves after each one.
// A step has the form "REPORT… -> CLUSTER", prefixed with "late:" if startupWait has elapsed. A
// report has the form "ADDRESS=CLUSTER", optionally followed by:
//
//	<X,Y   the cluster's data came from X, whose data came from Y
//	@N     the generation; defaults to the number of clusters after "<"
//	>Z     the node has verified that Z is the cluster's successor
//	!a,b   the cluster has a leader, and its members are a and b
//	?a,b   the cluster has no leader, and its members are a and b
//	?-     the node has only just joined, and lists no members
//
// The members default to a, b and c. A bare "ADDRESS=" is a node that is failing its checks.
func TestBalancerChoosesWhichClusterToServe(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		configured string
		steps      []string
	}{
		"no backend answers":              {"a b c", []string{" -> ", "late: -> "}},
		"other services":                  {"a b c", []string{"a= b= c= -> ", "late: a= b= c= -> "}},
		"most backends agree":             {"a b c", []string{"a=X b=X c=Y -> X"}},
		"failing members count if listed": {"a b c", []string{"a=X!a,b,c,d,e -> ", "a=X!a,b,c,d,e b= -> X"}},
		"an unrelated node answers first": {"a b c", []string{
			"c=Y!c -> ", "late: c=Y!c -> Y", "late: a=X b=X c=Y!c -> X", "late: c=Y!c -> X",
		}},
		"unrelated cluster takes the addresses": {"a b c", []string{"a=X! b=X! c=X! -> X", "late: a=Y! b=Y! c=Y! d=X!d -> X"}},
		"two unrelated clusters, a first":       {"a b", []string{"a=X!a -> ", "a=X!a b=Y!b -> X", "late: b=Y!b -> X"}},
		"two unrelated clusters, b first":       {"a b", []string{"b=Y!b -> ", "a=X!a b=Y!b -> X"}},
		"two unrelated clusters, a late":        {"a b", []string{"b=Y!b -> ", "late: b=Y!b -> Y", "late: a=X!a b=Y!b -> X"}},
		"two clusters list the same address":    {"a b", []string{"b=Y! -> ", "a=X!a b=Y! -> X"}},

		"nodes start before disks are mounted": {"a b c", []string{
			"a=X! b=X c=X -> X", "late: a= b= c= -> X", "late: a=N! b=N! c=N! -> X", "late: a=X b=N c=N -> X",
		}},
		"single node restarts with an empty disk": {"a b c", []string{"late: a=X!a -> X", "late: a=N!a -> X"}},

		"recovered, the others are lost": {"a b c", []string{"a=X! b=X! c=X! -> X", "late: -> X", "late: a=Z<X!a -> Z"}},
		"recovered, the others return": {"a b c", []string{
			"a=X! b=X! c=X! -> X", "late: a=Z<X!a b=X? c=X? -> Z", "late: a=Z<X!a b=X! c=X! -> Z", "late: b=X! c=X! -> Z",
		}},
		"recovered while a node was joining": {"a b c", []string{
			"a=X! b=X! c=X! -> X", "late: a= b=X?- c= -> X", "late: a= b= c= -> X", "late: a=Z<X!a b= c= -> Z",
		}},
		"copy appears while a node is joining": {"a b c d", []string{"a=X! b=X! c=X! -> X", "late: b=X?- d=D<X!d -> X"}},
		"recovered twice": {"a b c", []string{
			"a=X! b=X! c=X! -> X", "late: a=Z<X?a,b b=W<Z,X!b c=X? -> W", "late: a=Z<X?a,b c=X! -> W",
		}},
		"recovered, and others joined":  {"a b c", []string{"b=Z!a,b c=X>Z -> ", "late: b=Z!a,b c=X>Z -> Z"}},
		"restored, the balancer starts": {"a b", []string{"a=Z<X!a b=X! -> Z"}},
		"restored, in another order":    {"b a", []string{"b=X! -> ", "a=Z<X!a b=X! -> Z"}},
		"restored, the old nodes first": {"a b c", []string{"b=X! c=X! -> X", "a=Z<X!a b=X! c=X! -> Z"}},
		"restored, the new node first": {"a b c", []string{
			"a=Z<X!a -> ", "late: a=Z<X!a -> Z", "late: b=X! c=X! -> Z", "late: a=Z<X!a b=X! c=X! -> Z",
		}},
		"successor is not visible at first":   {"b c", []string{"b=X>Z c=X>Z -> X", "late: a=Z<X!a b=X>Z c=X>Z -> Z"}},
		"verified successor at a new address": {"a b c d", []string{"late: a=X>Z b=X>Z c= d=Z<X!d -> Z"}},

		"restored twice": {"a b c", []string{
			"a=Y<X@1! b=Y<X@1! c=Y<X@1! -> Y", "late: -> Y", "late: a=Z<X@2!a -> Z",
		}},
		"restored twice, leftovers return": {"a b c", []string{
			"b=Y<X@1! c=Y<X@1! -> Y", "a=Z<X@2!a b=Y<X@1! c=Y<X@1! -> Z", "late: b=Y<X@1! c=Y<X@1! -> Z",
		}},
		"an older backup is restored":      {"a b c", []string{"a=W<Y,X@2! b=W<Y,X@2! -> W", "late: a=Z<X@3!a -> Z"}},
		"the first restore's disk returns": {"a b c", []string{"a=Z<X@2! b=Z<X@2! -> Z", "late: a=Y<X@1!a b=Z<X@2! c=Z<X@2! -> Z"}},
		"test copy made after the restore": {"d a b c", []string{
			"a=Y<X@1! b=Y<X@1! c=Y<X@1! -> Y", "late: d=D<X@2!d a=Y<X@1! -> Y", "late: d=D<X@2!d -> Y",
		}},
		"test copy made before the restore": {"d a b c", []string{"a=Y<X@2! b=Y<X@2! c=Y<X@2! -> Y", "late: d=D<X@1!d a=Y<X@2! -> Y"}},

		"stray node":                    {"a b c", []string{"a=X! b=X! c=X! -> X", "late: a=X! b=X! c=S<X! -> X"}},
		"stray node at startup":         {"a b c", []string{"c=S<X! -> ", "a=X! b=X! c=S<X! -> X"}},
		"stray node during an election": {"a b c", []string{"a=X! b=X! c=X! -> X", "late: a=X? b=X? c=S<X! -> X"}},
		"stray one-node cluster":        {"a b c", []string{"a=X! b=X! c=X! -> X", "late: a=S<X!a b=X! c=X! -> X"}},
		"one new node and a fence":      {"a b c", []string{"a=X! b=X! c=X! -> X", "late: a=Z<X!a b=X>Z c=X! -> Z"}},
		"one new node, no old majority": {"a b c", []string{"a=X! b=X! c=X! -> X", "late: a=Z<X!a,d,e b=X? -> Z"}},
		"majority of new nodes":         {"a b c", []string{"a=X! b=X! c=X! -> X", "late: a=Z<X! b=Z<X! c=X! -> Z"}},

		"copy runs alongside the original": {"d a b c", []string{
			"a=X! b=X! c=X! -> X", "late: d=D<X!d a=X! b=X! c=X! -> X", "late: d=D<X!d a=X? -> X", "late: d=D<X!d -> X",
		}},
		"copy exists at startup": {"d a", []string{"d=D<X!d a=X! -> X"}},
		"a copy answers first": {"d a", []string{
			"late: d=D<X!d -> D", "late: d=D<X!d a=X? -> D", "late: d=D<X!d a=X! -> X",
		}},
		"only the copy has a leader":  {"d a", []string{"d=D<X!d a=X? -> D"}},
		"a backup of a third cluster": {"a b c", []string{"a=X! b=X! c=X! -> X", "late: a=Z<W! b=Z<W! c=Z<W! -> X"}},
	} {
		t.Run(name, func(t *testing.T) {
			var configured []arbiter.Address
			for addr := range strings.FieldsSeq(c.configured) {
				configured = append(configured, testAddr(addr))
			}

			var served clusterChoice
			for _, s := range c.steps {
				spec, want, _ := strings.Cut(s, " -> ")
				spec, late := strings.CutPrefix(spec, "late:")
				var reports []nodeReport
				for text := range strings.FieldsSeq(spec) {
					reports = append(reports, parseReport(text))
				}

				served = served.next(configured, reports, groupByCluster(reports), late)
				if served.id != want {
					t.Errorf("after step %q, the balancer serves cluster %q, want %q", s, served.id, want)
				}
			}
		})
	}
}

// Requests should fail immediately only if an unrelated cluster has replaced the served one.
// Otherwise they are held.
func TestBalancerDetectsThatClusterWasReplaced(t *testing.T) {
	t.Parallel()
	addrs := []arbiter.Address{testAddr("a"), testAddr("b"), testAddr("c")}
	for spec, want := range map[string]bool{
		"a=N! b=N! c=":      true,
		"a=N!a b= c=":       false, // only one node has started so far
		"a=N b=N c=N":       false, // no leader yet
		"a=N! b=N! c=Z<X!c": false,
		"a=X! b=X! c=":      false, // the old nodes are up, but the successor is still starting
		"a= b= c=":          false,
	} {
		var reports []nodeReport
		for text := range strings.FieldsSeq(spec) {
			reports = append(reports, parseReport(text))
		}

		served := clusterChoice{clusterState: groupByCluster([]nodeReport{parseReport("c=Z<X!c")})[0], final: true}
		if got, _ := served.explainAbsence(addrs, reports, groupByCluster(reports)); (got != "") != want {
			t.Errorf("with nodes %q, the reason to fail is %q, want non-empty = %t", spec, got, want)
		}
	}
}

// parseReport parses a report in the notation described at TestBalancerChoosesWhichClusterToServe.
func parseReport(text string) nodeReport {
	addr, text, _ := strings.Cut(text, "=")
	if text == "" {
		return nodeReport{address: testAddr(addr)}
	}

	members := "a,b,c"
	if i := strings.IndexAny(text, "!?"); i >= 0 && i < len(text)-1 {
		members = strings.TrimPrefix(text[i+1:], "-")
	}
	hasLeader := strings.Contains(text, "!")
	text, _, _ = strings.Cut(strings.Replace(text, "?", "!", 1), "!")
	text, successor, _ := strings.Cut(text, ">")
	text, generation, hasGeneration := strings.Cut(text, "@")
	cluster, after, _ := strings.Cut(text, "<")

	r := healthcheck.Report{ID: addr, Cluster: cluster, SucceededBy: successor, Following: hasLeader}
	r.After = slices.DeleteFunc(strings.Split(after, ","), func(s string) bool { return s == "" })
	r.Generation = uint64(len(r.After))
	if hasGeneration {
		r.Generation, _ = strconv.ParseUint(generation, 10, 64)
	}
	for m := range strings.FieldsFuncSeq(members, func(r rune) bool { return r == ',' }) {
		r.Members = append(r.Members, healthcheck.Member{ID: m, HTTP: m, Health: m + "h", Raft: fmt.Sprint(m, ":9081")})
	}
	return nodeReport{testAddr(addr), r}
}
