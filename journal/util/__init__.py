"""Helpers that are not specific to the journal: addresses, files, lazy imports and terminal-safe text."""
