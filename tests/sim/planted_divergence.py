"""Planted bugs in the detection of divergence. ``hunt.py`` runs them."""
