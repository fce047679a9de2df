#!/bin/sh
# Runs the tests of one package, for "go test -exec", with their temporary files in memory.
#
# Beside other work, one fsync on a shared disk can take many seconds. A cluster then replaces its
# leader, as it should, and a test that has caused no such fault fails. Tests make disks slow or full
# on purpose where they need that.
#
# The files stay where they would be without this script
#   - for the packages below node/internal/disk, whose subject is the disk,
#   - if TMPDIR is set, as in "TMPDIR=/var/tmp make test", and
#   - if /dev/shm is missing or not writable, has less than 2 GiB free, or allows no programs.

case $PWD in */node/internal/disk | */node/internal/disk/*) exec "$@" ;; esac
free_kib=$(df -Pk /dev/shm 2>/dev/null | awk 'NR == 2 { print $4 }')
if [ -n "${TMPDIR-}" ] || [ ! -w /dev/shm ] || [ "${free_kib:-0}" -lt 2097152 ] || grep -q ' /dev/shm .*noexec' /proc/mounts; then
	exec "$@"
fi

dir=$(mktemp -d /dev/shm/dengine.XXXX) || exec "$@"
trap 'rm -rf "$dir"' EXIT
trap 'exit 1' HUP INT QUIT TERM
chmod 1777 "$dir" # as /tmp, because tests that run as root start programs as other users
TMPDIR=$dir "$@"
