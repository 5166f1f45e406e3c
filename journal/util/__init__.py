"""Helpers that are not specific to the journal: addresses, backoff, files, lazy imports and text."""
