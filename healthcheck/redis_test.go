package healthcheck_test

import (
	"io"
	"net"
	"strings"
	"testing"

	"github.com/dengine/dengine/healthcheck"
)

func TestEvidenceInRedisReply(t *testing.T) {
	t.Parallel()
	type evidence = healthcheck.Evidence
	for name, tt := range map[string]struct {
		lines string
		want  evidence
	}{
		"promoted primary": {
			"run_id:p1|total_net_repl_input_bytes:207|role:master|connected_slaves:1|master_replid:h2|master_replid2:h1",
			evidence{Process: "p1", Claims: true, WasReplica: true, HasReceived: true, HasReplicas: true, History: "h2", Parent: "h1"},
		},
		"primary with keys and a linked replica": {
			"run_id:p1|role:master|connected_slaves:1|slave0:ip=::1,port=6379,state=online,offset=1|# Keyspace|db0:keys=1|",
			evidence{Process: "p1", Claims: true, HasReplicas: true, HasLinkedReplica: true},
		},
		"empty primary whose replica is syncing": {
			"run_id:p1|role:master|connected_slaves:1|slave0:ip=::1,port=6379,state=wait_bgsave,offset=0|# Keyspace|",
			evidence{Process: "p1", Claims: true, HasReplicas: true, IsEmpty: true},
		},
		"new primary": {
			"run_id:p1|total_net_repl_input_bytes:0|role:master|connected_slaves:0|min_slaves_good_slaves:0",
			evidence{Process: "p1", Claims: true, LacksReplicas: true},
		},
		"new primary that Sentinel has chosen": {
			"run_id:p1|total_net_repl_input_bytes:0|role:master|cmdstat_slaveof:calls=1,usec=9,rejected_calls=0,failed_calls=0",
			evidence{Process: "p1", Claims: true, WasReplica: true, RoleChanges: 1},
		},
		"promoted primary on Redis 6.0": {
			"run_id:p1|role:master|cmdstat_replicaof:calls=2,usec=9,usec_per_call=4.50",
			evidence{Process: "p1", Claims: true, WasReplica: true, RoleChanges: 2},
		},
		"REPLICAOF was refused": {
			"run_id:p1|role:master|cmdstat_slaveof:calls=0,usec=0,rejected_calls=1,failed_calls=0",
			evidence{Process: "p1", Claims: true},
		},
		"REPLICAOF failed": {
			"run_id:p1|role:master|cmdstat_replicaof:calls=1,usec=9,rejected_calls=0,failed_calls=1",
			evidence{Process: "p1", Claims: true},
		},
		"replica": {
			"run_id:p1|loading:0|role:slave|master_host:::1|master_port:6379|master_link_status:up|master_replid:h1",
			evidence{Process: "p1", History: "h1", Upstream: "[::1]:6379", Linked: true},
		},
		"replica that fails the check": {
			"run_id:p1|loading:1|role:slave|master_host:redis1|master_port:6379|master_link_status:down",
			evidence{Process: "p1", Upstream: "redis1:6379"},
		},
		"INFO replication": {"role:master|connected_slaves:1|min_slaves_good_slaves:0", evidence{LacksReplicas: true}},
		"INFO server":      {"run_id:p1", evidence{}},
		"runaway script":   {"+OK|-BUSY Redis is busy running a script.", evidence{Busy: true}},
		"maxclients":       {"-ERR max number of clients reached", evidence{Busy: true}},
		"wrong password":   {"-WRONGPASS invalid username-password pair|-NOAUTH Authentication required.", evidence{}},
		"another server":   {"Mode: leader", evidence{}},
	} {
		addr := serveLines(t, nil, func(c net.Conn, _ string) {
			_, _ = io.WriteString(c, strings.ReplaceAll(tt.lines+"|", "|", "\r\n"))
		})
		checks := roleChecks()
		checks.Timeout = waitTimeout

		got := healthcheck.NewProber(addr, checks).Check(t.Context(), "", 0).Evidence
		if got != tt.want {
			t.Errorf("%s:\n got %+v\nwant %+v", name, got, tt.want)
		}
	}
}
