// Package program has what the main functions of all three programs need: a logger, the handling
// of signals, and the protocol of sd_notify(3), with which a program reports its status to systemd
// and keeps its listening sockets open during a restart.
package program
