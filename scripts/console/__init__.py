"""Drives the console in Chromium: for its pictures, its measurement and its tests."""
