# Turns this process into a host for a test (see hosts.go). The host sees the files below $1, and keeps its changes in memory.
# $2 is the name of a cgroup. If it is set, systemd runs on the host.
set -e
root=$1 group=${2:-}

mount -t tmpfs tmpfs /mnt
mkdir /mnt/changes /mnt/work /mnt/root
mount -t overlay -o "lowerdir=$root,upperdir=/mnt/changes,workdir=/mnt/work" overlay /mnt/root
mount --rbind /dev /mnt/root/dev
for dir in run tmp; do mount -t tmpfs tmpfs /mnt/root/$dir; done

# The process that keeps the namespaces alive prints its process id outside them.
stay='read -r pid _ </proc/self/stat
cd /mnt/root'
enter='pivot_root . mnt
umount -l /mnt
echo "up $pid"'

if [ -z "$group" ]; then
	exec sh -ec "$stay
mount --rbind /proc proc
mount --rbind /sys sys
$enter
exec sleep infinity"
fi

hierarchies=$(awk '$3 == "cgroup2" || $4 ~ /name=systemd/ {print $2, $3, $4}' /proc/mounts)
echo "$hierarchies" | while read -r at _; do
	mkdir -p "$at/$group"
	echo $$ >"$at/$group/cgroup.procs"
done
export hierarchies
exec unshare --pid --fork --kill-child --cgroup sh -ec "$stay"'
mount -t proc proc proc
mount --bind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
mount -t tmpfs tmpfs sys/fs/cgroup
echo "$hierarchies" | while read -r at type options; do
	mkdir -p ".$at"
	mount -t "$type" -o "$options" cgroup ".$at"
done
'"$enter
exec env -i container=dengine-test PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd --log-target=journal"
