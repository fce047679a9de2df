# Sets up a simulated host for a test; see hosts.go.
#
# $1 is the host's name.
# $2 is the host's root directory. It is mounted copy-on-write, with changes kept in a tmpfs that is already on /mnt.
# $3 is an optional prefix for a cgroup name. If it is set, the host boots systemd in a new cgroup.
#
# shellcheck shell=sh
set -e
name=$1 root=$2 group=${3:+$3-$$}

mkdir -p "/mnt/$name"
mount --bind "/mnt/$name" /mnt
mkdir -p /mnt/changes /mnt/work /mnt/root
mount -t overlay -o "lowerdir=$root,upperdir=/mnt/changes,workdir=/mnt/work" overlay /mnt/root
mount --rbind /dev /mnt/root/dev
for dir in run tmp; do mount -t tmpfs tmpfs /mnt/root/$dir; done

# The process that keeps the namespaces alive reports its PID as seen from outside them.
save_pid='read -r pid _ </proc/self/stat
cd /mnt/root'
enter_root='pivot_root . mnt
umount -l /mnt
echo "up $pid"'

if [ -z "$group" ]; then
	exec sh -ec "$save_pid
mount --rbind /proc proc
mount --rbind /sys sys
$enter_root
exec sleep infinity"
fi

hierarchies=$(awk '$3 == "cgroup2" || $4 ~ /name=systemd/ {print $2, $3, $4}' /proc/mounts)
echo "$hierarchies" | while read -r mountpoint _; do
	mkdir -p "$mountpoint/$group"
	echo $$ >"$mountpoint/$group/cgroup.procs"
done
export hierarchies
exec unshare --pid --fork --kill-child --cgroup sh -ec "$save_pid"'
mount -t proc proc proc
mount --bind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
mount -t tmpfs tmpfs sys/fs/cgroup
echo "$hierarchies" | while read -r mountpoint type options; do
	mkdir -p ".$mountpoint"
	mount -t "$type" -o "$options" cgroup ".$mountpoint"
done
'"$enter_root
exec env -i container=dengine-test PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd --log-target=journal"
