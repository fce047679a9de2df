#!/usr/bin/env bash
# Builds everything for a release into dist/: binaries, packages, licences, an SBOM and checksums.
# The build is reproducible, given the same commit and Go version.
set -euo pipefail
cd "$(dirname "$0")/../.."

go=${GO:-go}
version=$(cat internal/program/buildinfo/VERSION)
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
# The binaries record the commit (-buildvcs) but no local paths (-trimpath).
[ -d .git ] || { echo "Go cannot record the commit in a linked worktree or a submodule; run this script in a clone" >&2; exit 1; }
export SOURCE_DATE_EPOCH GOFLAGS='-trimpath -buildvcs=true' CGO_ENABLED=0 GOAMD64=v1 GOARM64=v8.0
tool() { "$go" tool -modfile=tools/go.mod "$@"; }

[ -z "$(git status --porcelain)" ] || echo "*** Building with uncommitted changes; --version will report this" >&2
rm -rf dist
for system in linux darwin; do
	for arch in amd64 arm64; do
		GOOS=$system GOARCH=$arch "$go" build -ldflags='-s -w' -o "dist/$system-$arch/" ./cmd/...
	done
done
native=dist/linux-$("$go" env GOHOSTARCH)
for arch in amd64 arm64; do
	root=dist/root-$arch
	deploy/package/layout.sh "$PWD/$root" "$PWD/dist/linux-$arch" "$PWD/$native"
	find "$root" -exec touch --no-dereference --date "@$SOURCE_DATE_EPOCH" {} +
	for format in deb rpm; do
		ARCH=$arch VERSION=$version ROOT=$root tool nfpm package --config deploy/package/nfpm.yaml --packager "$format" --target dist/
	done
	rm -r "$root"
done
for program in dengine-node dengine-lb dengine-up; do
	tool cyclonedx-gomod bin -json -std -noserial -notimestamp -version "$version" -output "dist/$program-$version.cdx.json" "$native/$program"
done
deploy/package/licenses.sh >dist/licenses.txt
# shellcheck disable=SC2094 # find skips the file that is being written
(cd dist && find . -type f ! -name SHA256SUMS -printf '%P\n' | LC_ALL=C sort | xargs sha256sum >SHA256SUMS)
cat dist/SHA256SUMS
