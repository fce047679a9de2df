package failover

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/internal/loadgen/noretry"
	"github.com/dengine/dengine/internal/network/relay"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/netfault"
)

// etcdModule is the directory of a separate module that keeps etcd out of dengine's dependencies.
// Its binary can run either as an etcd member or as an adapter between the load generator and
// etcd's client.
const etcdModule = "bench/compare"

// etcdVersion returns the etcd version required by etcdModule in the repository at root.
func etcdVersion(root string) (string, error) {
	out, err := exec.Command("go", "-C", filepath.Join(root, etcdModule), "list", "-m", "go.etcd.io/etcd/server/v3").Output()
	if err != nil {
		return "", fmt.Errorf("find etcd in %s: %w", etcdModule, err)
	}
	return strings.TrimSpace(string(out)), nil
}

// BuildEtcd builds etcdModule and returns the directory of the binary. It uses the same one as "make
// bench".
func BuildEtcd(t harness.T, root string) string {
	t.Helper()
	path, err := filepath.Abs(filepath.Join(root, "bin", "compare"))
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("go", "-C", filepath.Join(root, etcdModule), "build", "-o", path, ".")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build %s: %v\n%s", etcdModule, err, out)
	}
	return filepath.Dir(path)
}

// etcd implements system for a three-member etcd cluster, with one client connected to all the
// members.
type etcd struct {
	t       harness.T
	members []*harness.Process
	net     *netfault.Network // nil unless the fault needs relays
}

// startEtcd starts the members and the client adapter. The returned target points at the adapter.
func startEtcd(t harness.T, s Setup) (*etcd, target) {
	t.Helper()
	const size = 3
	program := filepath.Join(s.Frontend.Programs, "compare")
	dir := t.TempDir()
	clientPorts := harness.FreePorts(t, size)
	peerPorts := harness.FreePorts(t, size)
	var initial []string
	for i, addr := range peerPorts {
		initial = append(initial, etcdName(i)+"=http://"+addr)
	}

	e := &etcd{t: t}
	if s.Fault.Options.Relays {
		e.net = netfault.New(func(string) bool { return false }) // faults that use relays never kill a member
		e.net.ReadCaller = etcdCallers(peerPorts)
		t.Cleanup(e.net.Close)
	}

	for i := range size {
		name := etcdName(i)
		clientListen := e.listenBehind(name, relay.Clients, clientPorts[i])
		peerListen := e.listenBehind(name, "", peerPorts[i])
		args := []string{
			"etcd-member", "--name", name, "--dir", filepath.Join(dir, name),
			"--client", clientListen, "--peer", peerListen, "--advertise-peer", peerPorts[i], "--cluster", strings.Join(initial, ","),
			"--log-level", "error", // otherwise every slow request logs several lines
		}
		p := harness.StartProcess(t, dir, program, append(args, s.Frontend.NodeArgs...))
		t.Cleanup(p.Kill) // on SIGTERM, the last leader would spend seconds trying to hand over
		p.Name = name
		p.HTTP = clientListen
		e.members = append(e.members, p)
	}
	e.leader()

	addr := harness.FreePorts(t, 1)[0]
	harness.StartProcess(t, dir, program, []string{"etcd-client", "--listen", addr, "--endpoints", strings.Join(clientPorts, ",")})
	return e, target{addr: addr, dir: dir}
}

func etcdName(i int) string { return fmt.Sprintf("etcd%d", i+1) }

// listenBehind returns the address that a member should listen on to be reachable at addr. If
// relays are enabled, it puts one on addr and returns a new address behind it.
func (e *etcd) listenBehind(name, caller, addr string) string {
	if e.net == nil {
		return addr
	}
	listenAddr := harness.FreePorts(e.t, 1)[0]
	e.net.Add(name, caller, addr, listenAddr)
	return listenAddr
}

// etcdCallers returns a relay.Network.ReadCaller that identifies which member opened a connection.
// It relies on members sending their own address in a header with every Raft request.
func etcdCallers(peerPorts []string) func(*bufio.Reader) (string, error) {
	return func(in *bufio.Reader) (string, error) {
		var header []byte
		for !bytes.Contains(header, []byte("\r\n\r\n")) {
			var err error
			header, err = in.Peek(max(len(header)+1, in.Buffered()))
			if err != nil {
				return "", err
			}
		}

		for i, addr := range peerPorts {
			if bytes.Contains(header, []byte("X-Peerurls: http://"+addr+"\r\n")) {
				return etcdName(i), nil
			}
		}
		return relay.Probers, nil
	}
}

// prepare implements system. It always targets the leader.
func (e *etcd) prepare(f Fault) (inject, heal func()) {
	victim := e.leader()
	inject = func() { f.Inject(&harness.Cluster{T: e.t, Nodes: e.members, Net: e.net}, victim) }

	heal = func() {
		switch {
		case e.net != nil:
			e.net.Heal()
		case victim.Running():
			victim.Signal(syscall.SIGCONT)
		default:
			victim.Start()
		}
		harness.Eventually(e.t, victim.Name+" to catch up", func() error {
			return callEtcd(victim, "/v3/kv/range", etcdRange{Key: []byte("any")}, new(any)) // a linearizable read
		})
	}
	return inject, heal
}

// leader waits for the members to agree on a leader and returns it.
func (e *etcd) leader() (leader *harness.Process) {
	e.t.Helper()
	harness.Eventually(e.t, "etcd's members to agree on a leader", func() error {
		leader = nil
		leaders := map[string]bool{}
		for _, p := range e.members {
			var status struct {
				Header struct {
					Member string `json:"member_id"`
				}
				Leader string
			}
			if err := callEtcd(p, "/v3/maintenance/status", struct{}{}, &status); err != nil {
				return err
			}
			leaders[status.Leader] = true
			if status.Leader == status.Header.Member {
				leader = p
			}
		}

		if leader == nil || len(leaders) > 1 {
			return errors.New("there is no leader, or the members disagree")
		}
		return nil
	})
	return leader
}

// etcdRange is a request for the keys from Key to End.
type etcdRange struct {
	Key []byte `json:"key"`
	End []byte `json:"range_end,omitempty"`
}

// check implements system.
func (e *etcd) check(l *loadgen.Load) (violations []loadgen.Violation) {
	e.t.Helper()
	for _, p := range e.members {
		var page struct {
			Kvs []struct {
				Key, Value []byte
				Version    int `json:",string"`
			}
		}
		harness.Eventually(e.t, "the keys of "+p.Name, func() error {
			allKeys := etcdRange{Key: []byte(loadgen.KeyPrefix), End: []byte(loadgen.KeyPrefix + "\xff")}
			return callEtcd(p, "/v3/kv/range", allKeys, &page)
		})

		items := map[string]harness.Item{}
		for _, kv := range page.Kvs {
			items[string(kv.Key)] = harness.Item{Value: string(kv.Value), Writes: kv.Version}
		}
		violations = appendViolations(e.t, violations, l, items)
	}
	return violations
}

// callEtcd sends a request to a member's JSON gateway and decodes the response.
func callEtcd(p *harness.Process, path string, request, response any) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}

	client := noretry.Client{Addr: p.HTTP, Timeout: harness.WaitTimeout}
	defer client.Close()
	resp, err := client.Do(http.MethodPost, path, body)
	if err != nil {
		return fmt.Errorf("%s: %w", p.Name, err)
	}
	if !resp.OK() {
		return fmt.Errorf("%s: status %d, %s", p.Name, resp.Status, resp.Body)
	}
	return json.Unmarshal(resp.Body, response)
}
