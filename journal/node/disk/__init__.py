"""A node's disk: group commit, recovery, snapshots, free space and background maintenance."""
