"""Formats lists for use in sentences. PURE."""

from collections.abc import Collection, Sequence


def enumerated(parts: Sequence[str]) -> str:
    """Return such as "a, b and c"."""
    return " and ".join(filter(None, [", ".join(parts[:-1]), *parts[-1:]]))


def named_nodes(nodes: Collection[int]) -> str:
    """Return such as "node 1", or "nodes 1, 2 and 3"."""
    return f"node{'s' if len(nodes) > 1 else ''} {enumerated([str(node) for node in sorted(nodes)])}"
