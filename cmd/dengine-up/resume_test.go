package main_test

import (
	"fmt"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

const startKept = "dengine-up --detach --data-dir data"

func TestRestartRefusesToDropOptionsSilently(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ env, flags, want string }{
		"command":     {flags: "--node-cmd dengine-node", want: "--node-cmd dengine-node"},
		"TLS":         {flags: "--tls", want: "--tls"},
		"tokens":      {flags: "--node-arg=--tokens --node-arg=tokens", want: "--node-arg=--tokens=tokens"},
		"config file": {flags: "--node-arg=--config=node.toml", want: "--node-arg=--config=node.toml"},
		"environment": {env: "DENGINE_UP_TLS=true DENGINE_TOKENS=tokens", want: "--tls --node-arg=--tokens=tokens"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSession(t)
			s.run(0, "dengine-node token shop read: write: >tokens && touch node.toml")
			const down = " && dengine-up down"
			first := fmt.Sprintf("%s %s --nodes 1 --port-offset %d %s", tt.env, startKept, harness.LauncherOffset(t), tt.flags)
			s.expect(0, first+down, "new cluster")

			s.expect(1, "dengine-up --data-dir data status", "start one with: .* "+tt.want)
			resume := s.expect(1, startKept, `\n  (`+startKept+" "+tt.want+`)\n`)
			s.expect(0, resume+down, "resumed cluster")

			drop := s.expect(1, startKept, `on purpose, add:(.*)`)
			s.run(0, startKept+drop+down)
			s.run(0, startKept)
		})
	}
}

func TestResumeAcceptsMovedSettings(t *testing.T) {
	t.Parallel()
	const tokensFlag, configFlag = "--node-arg=--tokens=tokens", "--node-arg=--config=node.toml"
	for name, tt := range map[string]struct{ before, after string }{
		"tokens to file":           {tokensFlag, configFlag},
		"tokens to command":        {tokensFlag, "--node-cmd 'dengine-node --tokens tokens'"},
		"tokens to variable":       {tokensFlag, "--node-cmd 'DENGINE_TOKENS=tokens dengine-node'"},
		"tokens to command's file": {tokensFlag, `--node-cmd 'dengine-node --config "$PWD/node.toml"'`},
		"file to command":          {configFlag, "--node-cmd 'dengine-node --config=node.toml'"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSession(t)
			s.run(0, `dengine-node token shop read: write: >tokens && echo '"tokens" = """tokens"""' >node.toml`)
			offset := s.up("--nodes 1 --data-dir data " + tt.before)
			s.run(0, "dengine-up down")

			s.expect(0, startKept+" "+tt.after, "resumed cluster")
			s.expect(1, fmt.Sprintf("DENGINE_URL=http://127.0.0.1:%d dengine-node kv put a 1", 8080+offset), "token")

			// Without the tokens file, the balancer cannot open the session that it needs to retry writes.
			pid := s.expect(0, "dengine-up --json status", `(?s)"balancer".*?"pid": ?(\d+)`)
			s.expect(0, "cat /proc/"+pid+"/cmdline", "--tokens.tokens")
		})
	}
}

func TestResumeIgnoresConfigFlagInUnchangedCommand(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.run(0, `dengine-node token shop read: write: >tokens && echo 'tokens = "tokens"' >node.toml && touch base.toml`)
	const command = " --node-cmd 'touch made.txt && dengine-node --config base.toml'" // made.txt exists only at the second start
	s.up("--nodes 1 --data-dir data --node-arg=--config=node.toml" + command)
	s.run(0, "dengine-up down")

	s.expect(1, startKept+command, "--node-arg=--config=node.toml\n")
}

func TestResumeRefusesEmptyTokensSetting(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.run(0, `dengine-node token shop read: write: >tokens && echo 'tokens = "" # tokens = "tokens"' >node.toml`)
	s.up("--nodes 1 --data-dir data --node-arg=--tokens=tokens")
	s.run(0, "dengine-up down")

	s.expect(1, startKept+" --node-arg=--config=node.toml", "--node-arg=--tokens=tokens\n")
	s.expect(1, startKept+` --node-cmd 'dengine-node --tokens="$UNSET"'`, "--node-arg=--tokens=tokens\n")
}

func TestProtectedClusterDoesNotResumeWithoutTokens(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ before, after string }{
		"empty flag":   {"--node-arg=--tokens=tokens", "--node-arg=--tokens="},
		"lost setting": {"--node-arg=--config=node.toml", "--node-arg=--config=node.toml"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSession(t)
			s.run(0, `dengine-node token shop read: write: >tokens && echo 'tokens = "tokens"' >node.toml`)
			offset := s.up("--data-dir data " + tt.before)
			s.run(0, "dengine-up down && echo >node.toml")

			s.expect(1, startKept+" "+tt.after, "requires tokens, but n. has no tokens file")
			s.run(0, startKept+" "+tt.after+" --node-arg=--no-tokens")
			s.run(0, fmt.Sprintf("DENGINE_URL=http://127.0.0.1:%d dengine-node kv put a 1", 8080+offset))
		})
	}
}

func TestResumeCommandWorksAfterDirectoryIsRenamed(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.run(0, "mkdir old && touch old/node.toml")
	s.run(0, fmt.Sprint("cd old && ", startKept, " --nodes 1 --node-arg=--config=node.toml --port-offset ", harness.LauncherOffset(t)))
	s.run(0, "dengine-up down && mv old new")

	resume := s.expect(1, "cd new && "+startKept, `\n  (.*)\n`)
	s.expect(0, "cd new && "+resume, "resumed cluster")
}

func TestSavedOptionsSurviveNewMembersAndFailedStarts(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.up("--nodes 1 --data-dir data --node-cmd dengine-node")
	s.run(0, "dengine-up add && dengine-up down")

	s.run(1, startKept+" --node-cmd mistyped")
	s.expect(1, startKept, "--node-cmd dengine-node\n")
}

func TestSecretsInNodeCommandAreNotSaved(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.up("--nodes 1 --data-dir data --node-cmd 'KEY=hunter2 dengine-node --allowed-hosts=hunter2 --allowed-hosts sleep'")
	s.run(0, "dengine-up down")

	s.run(1, "grep hunter2 data/dengine-up.json")
	s.expect(1, startKept, "--node-cmd '… dengine-node --allowed-hosts=… --allowed-hosts …'\nFill in")
}

func TestResumeCommandWorksFromAnotherDirectory(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.run(0, "mkdir elsewhere && touch node.toml")
	s.up("--nodes 1 --data-dir data --node-arg=--config=node.toml")
	s.run(0, "dengine-up down")

	resume := s.expect(1, "cd elsewhere && dengine-up --detach --data-dir ../data", `\n  (.*)\n`)
	s.expect(0, "cd elsewhere && "+resume, "resumed cluster")
}

func TestDirectoryWithoutSavedOptionsStarts(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	offset := s.up("--nodes 1 --data-dir data")
	s.run(0, "dengine-up down")

	s.run(0, fmt.Sprintf(`echo '{"names":["n1"],"port_offset":%d}' >data/dengine-up.json`, offset))
	s.expect(0, startKept, "resumed cluster")
}

func TestLostMajoritySuggestsRecover(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.up("--data-dir data")
	s.run(0, "dengine-up down && rm -r data/n1 data/n3")

	command := s.expect(1, startKept, `dengine-node recover --data-dir \S+/n2 --raft-listen \S+`)
	s.run(0, command+" --yes")
	s.expect(0, startKept, "3 nodes are ready")
}

func TestClusterResumesWithoutRemovedNode(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]string{"with its data": "true", "emptied": "rm -r data/n3/*"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSession(t)
			s.up("--data-dir data")
			s.run(0, "dengine-up stop n3 && dengine-up wait && dengine-node remove n3 --at data/n1 && dengine-up down")
			s.run(0, prepare)

			command := s.expect(0, startKept, `(?s)n3 was removed from the cluster.*add it again with: (.*?)\n2 nodes are ready`)
			s.run(0, "test -f data/n3/node.json")
			s.expect(0, command, "n3 has caught up and is now a voter")
		})
	}
}

func TestHintBringsBackNodeRemovedWhileRunning(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.up("--data-dir data")
	s.run(0, "dengine-up stop n3 && dengine-up wait && dengine-node remove n3 --at data/n1")

	command := s.expect(1, "dengine-up add n3", "add it again with: (.*)")
	s.expect(0, command, "n3 has caught up and is now a voter")
}

func TestReplacingMemberNeedsNoAdminSocket(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.up("--data-dir data")
	s.run(0, "rm data/n1/admin.sock")

	s.expect(0, "dengine-up replace n2", "n2 has caught up and is now a voter")
}

// The leader refuses a removed name until the launcher has added it again.
func TestGrowingClusterKeepsNodeWithRemovedName(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.up("--data-dir data")
	s.run(0, "dengine-up remove n3 && dengine-up down")

	s.expect(0, startKept+" --nodes 3", "3 nodes are ready")
}

func TestStartupTimeoutPointsToKeptLogs(t *testing.T) {
	t.Parallel()
	command := fmt.Sprint(startKept, " --node-cmd 'sleep 1h' --wait 10ms --port-offset ", harness.LauncherOffset(t))
	newSession(t).expect(1, command, `the logs are in \S+/data/logs`)
}

// Plain HAProxy takes seconds to accept a leader that has already failed one of its checks.
func TestPlainHAProxyIsNotStartedBeforeElection(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.up("--lb none --data-dir data")
	s.run(0, "dengine-up down && mkdir aside && mv data/n1 data/n2 aside")
	s.run(0, "mkdir fake && ln -s /bin/sh fake/haproxy") // logs an error and exits at once
	start := "PATH=$PWD/fake:$PATH " + startKept + " --lb haproxy-plain"

	// All three nodes respond, but they cannot elect a leader.
	s.expect(1, start, "too many nodes have lost their data")
	s.run(1, "test -s data/logs/lb.log")

	s.run(0, "rm -r data/n1 data/n2 && mv aside/* data")
	s.expect(1, start, "lb exited .*while starting")
	s.run(0, "test -s data/logs/lb.log")
}

func TestUsersStateExistingPreventsNewCluster(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	start := fmt.Sprint(startKept, " --lb none --port-offset ", harness.LauncherOffset(t))
	s.run(0, `echo 'initial_cluster_state = "existing"' >node.toml`)

	s.expect(1, "DENGINE_INITIAL_CLUSTER_STATE=existing "+start, "have all lost their data")
	s.expect(1, start+" --node-arg=--config=$PWD/node.toml", "have all lost their data")
}

func TestEmptiedClusterIsNotReplacedByNewOne(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.up("--lb none --data-dir data")
	s.run(0, "dengine-node kv --at data/n1 put colour blue")
	s.run(0, "dengine-up down && mkdir aside && mv data/n1 data/n2 data/n3 aside")

	s.expect(1, startKept+" --lb none", "have all lost their data")

	s.run(0, "rm -r data/n1 data/n2 data/n3 && mv aside/* data")
	s.expect(0, startKept+" --lb none", "3 nodes are ready")
	s.expect(0, "dengine-node kv --at data/n1 get colour", "blue")
}
