"""Applying chosen entries to the key space, streaming commits to tails, and automatic compaction."""
