// Package program provides the process-level plumbing shared by the three dengine commands:
// logging, signal handling and systemd integration. It uses the sd_notify(3) protocol to report
// status and to keep listening sockets open across restarts.
package program
