# The Go linters that "make lint" runs in every module.
version: "2"

run:
  allow-serial-runners: true # wait for another run, such as an editor's, instead of failing

formatters:
  enable: [gofmt]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0

linters:
  default: none
  enable: [depguard, errcheck, govet, ineffassign, nolintlint, staticcheck, unused]

  settings:
    # These rules cover direct imports. Transitive dependencies are checked in test/rules.
    depguard:
      rules:
        # Our workarounds rely on raft's internals, so confining it limits the impact of an upgrade.
        raft:
          files: ["!$test", "!**/node/internal/consensus/**", "!**/node/internal/disk/**"]
          deny:
            - pkg: github.com/hashicorp/raft
              desc: only the consensus and disk packages may import raft; use consensus.Group
        upstream:
          files: ["${config-path}/test/upstream/**"]
          deny:
            - pkg: github.com/dengine/dengine
              desc: the reproductions must show the behaviour of the plain library
        bench:
          files: ["!${config-path}/bench/**"]
          deny:
            - pkg: github.com/dengine/dengine/bench/
              desc: move the shared code to a package under test/
        examples:
          files: ["${config-path}/examples/**", "!$test"]
          deny:
            - pkg: github.com/dengine/dengine/internal/
              desc: applications cannot import it; export what the example needs from package node
    errcheck:
      exclude-functions:
        # If printing or responding fails, there is nobody left to tell.
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
        - (*go.uber.org/zap.Logger).Sync
        - (net/http.ResponseWriter).Write
        # These only fail if the variable's name is invalid.
        - os.Setenv
        - os.Unsetenv
    nolintlint:
      require-explanation: true
      require-specific: true
    staticcheck:
      checks:
        - all
        - -QF1001 # !(a && b) often states the intent better than !a || !b
        - -QF1008 # naming an embedded field shows which one a method belongs to

  exclusions:
    rules:
      # Files that must be durable are synced before they are closed, and Sync reports write errors.
      - linters: [errcheck]
        text: \.Close` is not checked
      # A bare receive only waits, and staticcheck rejects assigning it to _.
      - linters: [errcheck]
        source: ^\s*<-
      # Deferred cleanup is best effort.
      - linters: [errcheck]
        source: (defer|Cleanup\(func\(\) \{) (os\.Remove(All)?|[\w.]+\.(Kill|Release)|unlock)\(
      # In a test, a failed write shows up in what the other side reads.
      - linters: [errcheck]
        path: _test\.go$|^test/bank/
        text: (io\.Copy|io\.WriteString|\.Write|\.Flush)` is not checked
      # Examples in the API docs start background calls as briefly as an application would.
      - linters: [errcheck]
        path: example_test\.go$
        source: ^\s*go\s
