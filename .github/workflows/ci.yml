name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        part: [tests, generators, browser]
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      # Root is needed to install optional dependencies and to test with network namespaces and full disks.
      - run: sudo --preserve-env env "PATH=$PATH" .ci/run ${{ matrix.part }}

  race:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: sudo --preserve-env env "PATH=$PATH" .ci/install
      - run: sudo --preserve-env env "PATH=$PATH" make race-short

  macos:
    runs-on: macos-15
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
      - run: make help build
      - name: Follow the README's walk-through
        run: go test -v -run='^TestREADME$' ./test/e2e
      - name: Test a service with nodetest
        run: go test -v -run='^TestLongPollsSurviveLeaderRestarts$' ./node
