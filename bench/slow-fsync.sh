#!/usr/bin/env bash
# Compares the Go clients' puts with a delay added to each fsync of dengine's and etcd's logs.
# With a delay of 5 ms, it adds its rounds to the slow-fsync directory of bench/results, unless STORE=0.
#
#   bench/slow-fsync.sh MILLISECONDS [flags for bench/compare, such as --runs 3]
#
# The delay is compiled into Go's syscall package, so each new value rebuilds everything. Go refuses
# to do that with a toolchain that it downloaded into the module cache, so use an installed one.
set -euo pipefail

if [[ ! ${1-} =~ ^[1-9][0-9]*$ ]]; then
	echo "usage: $0 MILLISECONDS [flags for bench/compare]" >&2
	exit 2
fi
delay=$1
shift

cd "$(dirname "$0")/.."
dir=$(mktemp -d)
trap 'rm -r "$dir"' EXIT

original=$(go env GOROOT)/src/syscall/zsyscall_linux_$(go env GOARCH).go
pause="for ts := NsecToTimespec($delay * 1e6); Nanosleep(\&ts, \&ts) == EINTR; {}"
sed -E "s/^func (Fsync|Fdatasync)\(.*/&\n$pause/" "$original" >"$dir/syscall.go"
if [[ $(grep -c 'for ts :=' "$dir/syscall.go") != 2 ]]; then
	echo "cannot find Fsync and Fdatasync in $original" >&2
	exit 1
fi
printf '{"Replace":{"%s":"%s"}}' "$original" "$dir/syscall.go" >"$dir/overlay.json"

go build -o "$dir/redraw" ./bench/redraw

# The benchmark builds dengine's programs itself, so it needs the overlay in its environment.
GOFLAGS="$(go env GOFLAGS) -overlay=$dir/overlay.json"
export GOFLAGS
go -C bench/compare build -o "$dir/compare" .
results=
[[ $delay != 5 || ${STORE-} == 0 ]] || results=bench/results/slow-fsync
"$dir/compare" --only client-put --out "$results" "$@"
"$dir/redraw"
