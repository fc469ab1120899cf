"""Rows R11 and up: a board that does not die cleanly. The lab and the checks are those of test_replication.py."""

import replica_lab

cluster = replica_lab.cluster
group = replica_lab.group
client = replica_lab.client
