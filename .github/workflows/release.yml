name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true # the runner's preinstalled Go may lack security fixes
          cache: false
      - name: Check that the tag matches the version
        run: test "$GITHUB_REF_NAME" = "v$(cat internal/program/buildinfo/VERSION)"
      - run: make dist
      - name: Run the linters and the tests as root, in a copy
        run: |
          git clone . "$RUNNER_TEMP/copy"
          sudo --preserve-env env "PATH=$PATH" "$RUNNER_TEMP/copy/.ci/run"
          sudo --preserve-env env "PATH=$PATH" make -C "$RUNNER_TEMP/copy" race-short
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          cd dist
          # Unpacking as root restores owners and modes, and an entry for "." would apply them to the target directory.
          for platform in */; do
            tar --create --gzip --owner=0 --group=0 --mode=u=rwX,go=rX --file "dengine-$GITHUB_REF_NAME-${platform%/}.tar.gz" \
              licenses.txt --directory "$platform" dengine-{node,lb,up}
          done
          sha256sum -- *.tar.gz *.deb *.rpm *.cdx.json licenses.txt >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file ../CHANGELOG.md \
            ./*.tar.gz ./*.deb ./*.rpm ./*.cdx.json licenses.txt SHA256SUMS
