# Everything that people and CI do with dengine is a target here. "make help" lists them.
#
# Some targets take variables, as in "make chaos ROUNDS=5". The comment above such a target names them.

BIN := bin
GO  ?= go

.PHONY: help build up down test race e2e sim page-test kubernetes-test failover hostile steady chaos chaos-broken power alerts compare upgrade bench patroni lint fuzz dist dist-test clean

build: ## build the three programs into bin/
	@[ -e $(BIN)/dengine-up ] || echo "Compiling dengine. The first build on a machine takes about a minute."
	@$(GO) build -o $(BIN)/ ./cmd/...

help: ## list the targets
	@sed -n 's/^\([a-z0-9-]*\):.*## /\1\t/p' Makefile | expand --tabs=18

up: build ## run three nodes and the balancer until Ctrl-C
	@$(BIN)/dengine-up

down: build ## stop what "make up" started in another terminal
	@$(BIN)/dengine-up down


## Tests

# Packages with the slowest tests. They are tested first, so that no processor is idle at the end. Most of these tests wait more
# than they compute, so four run at the same time.
SLOWEST := ./lb ./node/internal/consensus ./node/internal/engine ./node/internal/httpapi ./node/internal/disk/storage

# Tests in these packages that run without the race detector. Some count memory allocations, and the detector also allocates. Others
# process many megabytes, and the detector watches each byte, which takes ten times as long.
UNRACED := Allocates?Nothing$$|^Test(DamagedLogIsRefusedOrWhole|GetManyRefuses|LogIsBoundedInBytes|NodeMakesRoomOnAFullDisk|NodeWithDamagedFile|SmallDiskIsEnough)$$

# Packages whose tests start the real programs. The race detector would watch only the test process and make it ten times
# slower, so it is off here. Instead, some of these tests start programs that are built with the race detector.
PROGRAMS := ./test/e2e ./test/chaos ./test/chaos/nemesis ./test/power ./cmd/dengine-lb ./cmd/dengine-up ./launcher ./test/harness

# Packages that start no goroutines, so that the race detector cannot find a fault there, the tools that measure, and the
# simulator, which the detector makes ten times slower.
PURE := ./node/internal/consensus/sim ./node/internal/kv ./node/internal/consensus/internal/membership ./test/rules ./test/chaos/cmd ./test/failover/cmd ./bench/revisions ./test/steady \
	./internal/buildinfo ./test/chaos/checker ./test/chaos/history ./internal/settings ./launcher/internal/plan \
	./lb/internal/message ./lb/internal/policy ./node/internal/input

WITH_TESTS := {{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}
OTHERS = $(filter-out $(SLOWEST) $(PROGRAMS) $(PURE),$(subst github.com/dengine/dengine,.,$(shell $(GO) list -f '$(WITH_TESTS)' ./...)))

# Go's race detector needs cgo, and cgo needs a C compiler.
RACE = $(if $(filter 1,$(shell $(GO) env CGO_ENABLED)),-race)

GOTEST := $(GO) test -count=1 -vet=off -timeout=30m -exec="'$(CURDIR)/test/tmpfs.sh'"

# By default, every process with the race detector sleeps for a second before it exits.
export GORACE ?= atexit_sleep_ms=0

# The tests that this machine cannot run write their names into this file.
test: export DENGINE_TEST_SKIPS := $(CURDIR)/$(BIN)/skipped-tests.txt

test: ## run every test once (10 minutes)
	@mkdir -p $(BIN) && : >"$$DENGINE_TEST_SKIPS"
	@$(if $(RACE),,echo "The tests run without the race detector, because cgo is off (go env CGO_ENABLED).")
	@$(if $(RACE),$(GOTEST) -run='$(UNRACED)' -benchtime=2000x $(SLOWEST))
	@$(GOTEST) $(RACE) -parallel=4 $(SLOWEST) $(OTHERS)
	@$(GOTEST) $(PROGRAMS)
	@sort -u "$$DENGINE_TEST_SKIPS"
	@$(GOTEST) $(PURE)

race: ## run every test, and every program, with the race detector (15 minutes)
	$(GO) test -count=1 -race -timeout=30m ./...

e2e: ## run only the tests that start whole clusters (3 minutes)
	$(GOTEST) -v ./test/e2e

# MINUTES=10 is how long random schedules run. SCHEDULES=2000 runs a number of them instead, and SEED=1 is the seed of the first one.
sim: ## run clusters in virtual time under random faults, and print what was covered (1 minute)
	@$(GOTEST) -timeout=0 -v -run=TestRandomSchedules ./node/internal/consensus/sim -seed $(or $(SEED),$(shell date +%s)) \
		$(if $(SCHEDULES),-schedules $(SCHEDULES),-minutes $(or $(MINUTES),1)) | awk '/^FAIL/ { failed = 1 } !/^ *(=== |--- PASS)/; END { exit failed }'

# PAGE_SHOTS=DIR saves screenshots in DIR.
page-test: ## test the balancer's live page in Chromium (1 minute)
	$(GO) -C test/browser test -count=1 -v -timeout=5m ./...

# CONTEXT=NAME is kubectl's context, and IMAGE=NAME an image of deploy/container that this cluster can pull. The test uses only
# namespaces that it creates. ONLY=leader,scale chooses scenarios, and KUBECTL='k3s kubectl' another command.
# The scenario dns needs STOP_DNS and START_DNS: shell commands that stop and start the DNS of the whole cluster. KILL is a command
# that kills the node in the pod $POD of $NAMESPACE; without it, the pod is deleted by force. Make does not expand these three.
kubernetes-test: ## test deploy/kubernetes on the cluster CONTEXT with IMAGE, under load (20 minutes)
	@$(GO) build -o $(BIN)/kubernetes-test ./test/kubernetes
	@$(BIN)/kubernetes-test --context '$(CONTEXT)' --image '$(IMAGE)' --only '$(ONLY)' --kubectl '$(or $(KUBECTL),kubectl)' \
		--stop-dns $(call verbatim,STOP_DNS) --start-dns $(call verbatim,START_DNS) --kill $(call verbatim,KILL)

# $(call verbatim,KILL) is the text of the variable KILL as one word for the shell.
verbatim = '$(subst ','\'',$(value $1))'
unexport STOP_DNS START_DNS KILL

# CUTS=100 is the number of power cuts, and SEED=2 selects other random choices.
power: ## cut the power of nodes 500 times, at chosen file operations (7 minutes)
	$(GOTEST) -v ./test/power -run TestPowerCuts -cuts $(or $(CUTS),500) -seed $(or $(SEED),1)

# FUZZTIME=10m is the time for each fuzz target. FUZZ=Cursor runs only the targets whose name matches.
FUZZTIME ?= 10s
fuzz: ## run every fuzz target for FUZZTIME (10s)
	@GO=$(GO) .ci/fuzz $(FUZZTIME) $(if $(FUZZ),'$(FUZZ)')

lint: ## check formatting, code, texts and the build for macOS
	@unformatted=$$(gofmt -l $$(git ls-files '*.go')); [ -z "$$unformatted" ] || { echo "run gofmt -w on: $$unformatted"; exit 1; }
	$(GO) vet ./...
	$(GO) -C bench/compare vet ./...
	$(GO) -C test/browser vet ./...
	$(GO) tool -modfile=tools/go.mod staticcheck ./...
	$(GO) test -count=1 -v -run='TestWriting|TestMacOS' ./test/rules


## Measurements

# With "make chaos ROUNDS=5", $(call option,ROUNDS,--rounds) is "--rounds 5". Without ROUNDS it is empty.
option = $(if $($1),$2 $($1))

# FAULT=kill-leader,rolling and FRONT=dengine,caddy choose rows of the table. KILLS=5 is the number of attempts for each.
failover: ## measure what clients see when something breaks (75 minutes)
	@$(GO) build -o $(BIN)/failover ./test/failover/cmd
	@$(BIN)/failover $(call option,KILLS,--kills) $(call option,FAULT,--fault) $(call option,FRONT,--front)

# FAULT=connections,uploads and FRONT=dengine,haproxy-best choose rows of the table.
hostile: ## measure what other clients see while one client tries to use up a resource (3 minutes)
	@$(GO) build -o $(BIN)/failover ./test/failover/cmd
	@$(BIN)/failover --hostile $(call option,FAULT,--fault) $(call option,FRONT,--front)

# LOOPS=8 is the number of busy processes. MINUTES=1 is how long they run.
steady: ## check that healthy clusters keep their leaders on a busy machine (12 minutes)
	@$(GO) build -o $(BIN)/ ./test/steady
	@$(BIN)/steady $(call option,LOOPS,--loops) $(if $(MINUTES),--for $(MINUTES)m)

# ROUNDS=200 SECONDS=60 SEED=1 FAULTS=kill,pause+slow LEVEL=linearizable|eventual STALENESS=500ms NODES=3|5 STORE=bolt|wal
# JOBS=2 SUMMARY=FILE RESUME=1 are explained by "bin/chaos --help" and docs/chaos.md.
chaos: ## check the histories of clusters under faults with porcupine (25 minutes)
	@$(GO) build -o $(BIN)/chaos ./test/chaos/cmd
	@$(BIN)/chaos --results bench/results/chaos.jsonl $(call option,ROUNDS,--rounds) $(call option,SECONDS,--seconds) \
		$(call option,SEED,--seed) $(call option,FAULTS,--faults) $(call option,LEVEL,--level) $(call option,STALENESS,--staleness) \
		$(call option,NODES,--nodes) $(call option,STORE,--store) $(call option,JOBS,--jobs) \
		$(call option,SUMMARY,--summary) $(if $(RESUME),--resume)

chaos-broken: ## check that "make chaos" finds nodes that are broken on purpose (4 minutes)
	DENGINE_CHAOS_BROKEN=1 $(GO) test -count=1 -v -timeout=30m -run=TestEveryWorkloadCatchesBrokenNodes ./test/chaos

alerts: ## record deploy/alerts_test.yml from clusters with real faults (7 minutes)
	DENGINE_RECORD_ALERTS=1 $(GO) test -count=1 -v -timeout=30m -parallel=8 -run='TestRecordAlerts|TestAlerts' ./test/e2e

# BASE=HEAD~1 is the revision to compare with. SECONDS=150 limits the total time, for a first answer.
compare: ## check that dengine is as fast as in the revision BASE (12 minutes)
	@$(GO) build -o $(BIN)/ ./bench/revisions
	@$(BIN)/revisions --base '$(BASE)' $(call option,SECONDS,--seconds)

# BASE=HEAD~1 is the revision to upgrade from.
upgrade: ## upgrade a cluster from the revision BASE under load, and return one node in between (2 minutes)
	@$(GO) build -o $(BIN)/ ./bench/revisions
	@$(BIN)/revisions --base '$(BASE)' --upgrade

# SECONDS=1 is the length of a measurement, and RUNS=2 the number of repetitions. ONLY=reads, ONLY=writes, ONLY=transactions, ONLY=proxy, ONLY=scale
# or ONLY=get-16,node-put measures a part. KEYS=1000,1000000 are the numbers of keys for ONLY=scale.
# REDRAW=1 measures nothing: it writes the tables and charts in bench/results, also those of failover and hostile.
bench: ## compare throughput with etcd and other proxies (1 hour)
	$(if $(REDRAW),,@$(GO) -C bench/compare vet ./... && $(GO) -C bench/compare test -timeout=5m ./...)
	@$(GO) -C bench/compare build -o ../../$(BIN)/ .
	@$(BIN)/compare $(call option,SECONDS,--seconds) $(call option,RUNS,--runs) $(call option,ONLY,--only) $(call option,KEYS,--keys) $(if $(REDRAW),--redraw)
	$(if $(REDRAW),@$(GO) run ./test/failover/cmd --redraw)

# Needs root, and the Debian packages postgresql, etcd-server, haproxy and python3-venv. Patroni is installed in bin/, from PyPI.
# SWITCHOVERS=20 is the number of switchovers.
patroni: build ## compare failovers of PostgreSQL through the balancer and HAProxy (3 minutes)
	@[ -x $(BIN)/patroni/bin/patroni ] || { /usr/bin/python3 -m venv $(BIN)/patroni && $(BIN)/patroni/bin/pip install -q 'patroni[etcd3]' psycopg2-binary; }
	@$(GO) -C bench/compare build -o ../../$(BIN)/switchover ./patroni
	@$(BIN)/switchover --patroni $(BIN)/patroni/bin/patroni $(call option,SWITCHOVERS,--switchovers)


## Releases

dist: ## build the packages into dist/ (5 minutes)
	@GO=$(GO) deploy/package/build.sh

dist-test: ## follow docs/operations.md on new Debian hosts with the packages (12 minutes)
	@GO=$(GO) deploy/package/test.sh

clean: ## delete bin/ and dist/
	rm -rf $(BIN) dist
