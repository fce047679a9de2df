"""Forks into writers that add to a counter until their standard input ends. Each prints its number of writes."""

import os
import select
import sys

import dengine

urls, counter, count = sys.argv[1:]
db = dengine.Client(urls)
db.add(counter, 0)  # the children inherit a series and a connection, and must use neither
children = []
for _ in range(int(count) - 1):
    child = os.fork()
    if child == 0:
        children = []
        break
    children.append(child)

acknowledged = 0
try:
    while not select.select([sys.stdin], [], [], 0)[0]:
        db.add(counter, 1)
        acknowledged += 1
finally:
    os.write(1, b"%d\n" % acknowledged)
statuses = [os.waitpid(child, 0)[1] for child in children]
sys.exit(any(statuses))
