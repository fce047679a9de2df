#!/bin/sh
# layout.sh ROOT PROGRAMS [NATIVE] lays out the package's files under ROOT.
# PROGRAMS is the directory of binaries to install. When cross-compiling, NATIVE holds the same binaries built for
# this machine, which are run to generate the man pages and shell completions.
set -eu
root=$1 programs=$2 native=${3:-$2}
umask 022
cd "$(dirname "$0")"

install -d "$root/etc/dengine/certs" "$root/usr/share/man/man8" "$root/usr/share/bash-completion/completions" \
	"$root/usr/share/zsh/vendor-completions" "$root/usr/share/fish/vendor_completions.d"
for program in dengine-node dengine-lb dengine-up; do
	install -D -m 755 "$programs/$program" "$root/usr/bin/$program"
	"$native/$program" man | gzip -9n >"$root/usr/share/man/man8/$program.8.gz"
	"$native/$program" completion bash >"$root/usr/share/bash-completion/completions/$program"
	"$native/$program" completion zsh >"$root/usr/share/zsh/vendor-completions/_$program"
	"$native/$program" completion fish >"$root/usr/share/fish/vendor_completions.d/$program.fish"
done
for unit in *.service; do
	install -D -m 644 "$unit" "$root/usr/lib/systemd/system/$unit"
done
install -d "$root/usr/lib/systemd/system/sysinit.target.wants"
ln -s ../dengine-firewall.service "$root/usr/lib/systemd/system/sysinit.target.wants/"
install -D -m 644 logrotate "$root/etc/logrotate.d/dengine"
install -D -m 644 needrestart.conf "$root/etc/needrestart/conf.d/dengine.conf"
./documents.sh "$root/usr/share/doc/dengine"
./licenses.sh >"$root/usr/share/doc/dengine/copyright"
