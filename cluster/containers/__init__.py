"""Runtimes, images and host isolation of task definitions."""
