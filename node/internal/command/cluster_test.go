package command

import (
	"bytes"
	"strings"
	"testing"
)

// The cluster setting either fills in the other settings or fails with an error that suggests a
// fix.
func TestNodeSettingsAreDerivedFromClusterFlag(t *testing.T) {
	for args, want := range map[string][]string{
		"--cluster a.invalid,b.invalid --id b": {`id = "b"`, `raft_listen = ":9081"`, `data_dir = "/var/lib/dengine"`},
		"--cluster fd00::1,fd00::2 --id fd00::2": {
			`id = "ip-fd00--2"`, "raft=[fd00::1]:9081,http=[fd00::1]:8081,health=[fd00::1]:10001",
		},
		"--cluster 203.0.113.1,127.0.0.1":                  {`id = "ip-127-0-0-1"`, `http_listen = "127.0.0.1:8081"`},
		"--cluster d-{0..2}.nodes --id d-4":                {`id = "d-4"`, `health=d-2.nodes:10001"]`},
		"--cluster=n1 --cluster=n2 --id n2":                {"id=n1,", "id=n2,"},
		"--cluster n1 --id n1 --http-listen 10.0.0.1:8081": {`http_listen = "10.0.0.1:8081"`},

		"--cluster 203.0.113.1,203.0.113.2":                     {"error", "cannot tell which of 203.0.113.1, 203.0.113.2 is this node"},
		"--cluster n1,n2 --id n3":                               {"error", "id n3 is not one of n1, n2"},
		"--cluster d-{0..2} --id d-9":                           {"error", "id d-9 is not one of"},
		"--cluster 10.0.0.{1..3} --id 10.0.0.4":                 {"error", "is not one of"},
		"--cluster n{1..200} --id n1":                           {"error", "200 members; must have between 1 and 9"},
		"--cluster db.eu,db.us --id db":                         {"error", "duplicate id db"},
		"--cluster n1:9081":                                     {"error", "without a port"},
		"--cluster n1 --id n1 --raft-listen :19081":             {"error", "other hosts expect port 9081"},
		"--cluster n1 --id n1 --initial-cluster id=n1,raft=a:1": {"error", "remove one of them"},
	} {
		var out bytes.Buffer
		err := run(t.Context(), strings.Fields("dengine-node --check "+args), &out, &out, nil)
		if want[0] == "error" {
			checkError(t, args, err, want[1])
			continue
		}

		checkError(t, args, err, "")
		for _, part := range want {
			checkOutput(t, args, out.String(), part)
		}
	}
}

func TestHostNameSelectsEntryInClusterFlag(t *testing.T) {
	for _, tt := range []struct{ hostName, hosts, want, wantErr string }{
		{hostName: "b", hosts: "a.invalid,b.invalid", want: "b.invalid"},
		{hostName: "B.example.org", hosts: "127.0.0.1,b.invalid", want: "b.invalid"},
		{hostName: "localhost.localdomain", hosts: "127.0.0.1,localhost", want: "localhost"},
		{hostName: "other", hosts: "127.0.0.1,localhost", wantErr: "set id to its entry"},
	} {
		hosts := strings.Split(tt.hosts, ",")
		got, err := findOwnHost(t.Context(), hosts, len(hosts), "", tt.hostName, true)
		checkError(t, tt.hostName, err, tt.wantErr)
		if got != tt.want {
			t.Errorf("entry of %s in %s = %q, want %q", tt.hostName, tt.hosts, got, tt.want)
		}
	}
}
