"""Check that there are no import cycles between modules, not even through imports for types.

Who reads one module of a circle has to read them all. Where two seem to need each other, give what one wants
of the other a name: a ``Protocol``, or a module of its own.

Run: ``python scripts/circles.py`` (``make check`` does). Prints the circles; exit code 1 if there are any.
"""

import sys
from collections.abc import Iterator, Mapping
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PACKAGES = ("journal", "cluster", "schedulers", "agent", "balancer", "synod", "scripts")


def circles(imports: Mapping[str, set[str]]) -> Iterator[list[str]]:
    """Yield circles, each as modules that import the one behind them, from the first one back to it.

    ``imports``: of each module what it imports. To cut each of these circles once leaves none.
    """
    left = {module: set(imported) for module, imported in imports.items()}
    while True:
        try:
            TopologicalSorter(left).prepare()
            return
        except CycleError as error:
            circle: list[str] = error.args[1][::-1]
            left[circle[0]].discard(circle[1])
            yield circle


def imports_of(*packages: str) -> dict[str, set[str]]:
    """Return what each module of the packages imports of them: anywhere in it, and for types too."""
    import grimp

    graph = grimp.build_graph(*packages, cache_dir=None)
    return {module: graph.find_modules_directly_imported_by(module) for module in sorted(graph.modules)}


def main() -> int:
    sys.path.insert(0, str(ROOT))
    imports = imports_of(*PACKAGES)
    found = [" -> ".join(circle) for circle in circles(imports)]
    print("\n".join(found) if found else f"No circle of imports: {len(imports)} modules checked.")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
