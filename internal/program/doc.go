// Package program provides what the main functions of all three programs need: a logger, signal
// handling, and the sd_notify(3) protocol, with which a program reports its status to systemd
// and keeps its listening sockets open during a restart.
package program
