#!/bin/sh
# Stops the services on removal but not on upgrade. On removal, dpkg passes "remove" and rpm passes 0.
# The data and the "dengine" user are left in place.
set -e
case "$1" in
remove | 0)
	[ ! -d /run/systemd/system ] || systemctl disable --now dengine-node.service dengine-lb.service
	;;
esac
