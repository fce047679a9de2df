package redis_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/redis"
)

// hurry makes the Sentinels demote a false primary after about 5 s instead of 10 to 20. Any sooner would
// hide the balancer's mistakes, because it holds clients for 3 s while a primary has no replica.
func hurry(t *testing.T, c *redis.Cluster) {
	t.Helper()
	for _, p := range c.Sentinels {
		do(t, p.HTTP, "SENTINEL DEBUG info-period 1000 publish-period 1000 ask-period 200 tilt-period 2000")
	}
}

// An instance is what a Sentinel reports about a server.
type instance map[string]string

func (in instance) has(flag string) bool {
	return slices.Contains(strings.Split(in["flags"], ","), flag)
}

// parseInstances parses the reply to SENTINEL MASTER or REPLICAS.
func parseInstances(reply string) (instances []instance) {
	for pair := range slices.Chunk(strings.Split(reply, "\n"), 2) {
		if pair[0] == "name" {
			instances = append(instances, instance{})
		}
		if len(pair) == 2 {
			instances[len(instances)-1][pair[0]] = pair[1]
		}
	}
	return instances
}

// An opinion is one Sentinel's view of the cluster.
type opinion struct {
	primary  instance
	replicas []instance
}

func askSentinels(c *redis.Cluster) (opinions []opinion, err error) {
	for _, p := range c.Sentinels {
		// In this order, a replica whose failover ends in between appears in one of the replies.
		replicas, err := redis.Do(p.HTTP, "SENTINEL REPLICAS "+redis.Group)
		if err != nil {
			return nil, fmt.Errorf("ask %s: %w", p.Name, err)
		}
		primary, err := redis.Do(p.HTTP, "SENTINEL MASTER "+redis.Group)
		if err != nil {
			return nil, fmt.Errorf("ask %s: %w", p.Name, err)
		}
		opinions = append(opinions, opinion{parseInstances(primary)[0], parseInstances(replicas)})
	}
	return opinions, nil
}

// namedServers returns the names of the servers that any Sentinel calls the primary or is promoting.
func namedServers(c *redis.Cluster) (names []string, err error) {
	opinions, err := askSentinels(c)
	for _, o := range opinions {
		names = append(names, serverAt(c, o.primary["port"]).Name)
		for _, replica := range o.replicas {
			if replica.has("promoted") {
				names = append(names, serverAt(c, replica["port"]).Name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names), err
}

// settledPrimary returns the primary if both replicas follow it and no Sentinel has anything left to do.
func settledPrimary(c *redis.Cluster) (*harness.Process, error) {
	opinions, err := askSentinels(c)
	if err != nil {
		return nil, err
	}

	port := opinions[0].primary["port"]
	for i, o := range opinions {
		if o.primary["port"] != port || o.primary["flags"] != "master" {
			return nil, fmt.Errorf("sentinel%d reports the primary %v", i+1, o.primary)
		}
		for _, replica := range o.replicas {
			if replica["flags"] != "slave" || replica["master-port"] != port || replica["master-link-status"] != "ok" {
				return nil, fmt.Errorf("sentinel%d reports the replica %v", i+1, replica)
			}
		}
	}

	// The Sentinels may have yet to notice a restart.
	primary := serverAt(c, port)
	info, err := redis.Do(primary.HTTP, "INFO replication")
	if err != nil {
		return nil, err
	}
	if !strings.Contains(info, "role:master") || strings.Count(info, "state=online") != 2 {
		return nil, fmt.Errorf("%s reports %q", primary.Name, info)
	}
	return primary, nil
}
