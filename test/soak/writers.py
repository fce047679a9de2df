"""Forks writers that increment a counter until stdin is closed, then print their write counts."""

import os
import select
import sys

import dengine

urls, counter, count = sys.argv[1:]
db = dengine.Client(urls)
db.add(counter, 0)  # create a series and a connection, which the children must not reuse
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
