#!/bin/sh
# A wrapper for "go test -exec" that keeps a package's temporary files in memory.
#
# On a busy shared disk, a single fsync can take many seconds. The cluster then correctly replaces
# its leader, which breaks tests that don't expect a failover. Tests that need a slow or full disk
# inject that fault themselves.
#
# The temporary directory is left unchanged
#   - for the packages under node/internal/disk, which test the disk itself,
#   - if TMPDIR is set, as in "TMPDIR=/var/tmp make test", or
#   - if /dev/shm is missing, has less than 2 GiB free, or is mounted noexec.

case $PWD in */node/internal/disk | */node/internal/disk/*) exec "$@" ;; esac
free_kib=$(df -Pk /dev/shm 2>/dev/null | awk 'NR == 2 { print $4 }')
if [ -n "${TMPDIR-}" ] || [ ! -w /dev/shm ] || [ "${free_kib:-0}" -lt 2097152 ] || grep -q ' /dev/shm .*noexec' /proc/mounts; then
	exec "$@"
fi

dir=$(mktemp -d /dev/shm/dengine.XXXX) || exec "$@"
trap 'rm -rf "$dir"' EXIT
trap 'exit 1' HUP INT QUIT TERM
chmod 1777 "$dir" # like /tmp, because tests that run as root start programs as other users
TMPDIR=$dir "$@"
