#!/bin/sh
# Installing the package does not start or restart anything. Packages are often upgraded on all hosts at the same time, but nodes
# must be restarted one at a time.
set -e
[ ! -d /run/systemd/system ] || systemctl daemon-reload
