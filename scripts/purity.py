"""Check that pure code reaches nothing outside its arguments.

Pure are the packages of the contract "pure" in ``.importlinter``, and each module with the word PURE in the
first paragraph of its docstring. None may import, even indirectly, what that contract forbids.

Imports do not show everything. ``import random`` is fine for ``random.Random`` as a type, and ``datetime``
for its arithmetic; ``random.random()`` and ``datetime.now()`` are not. Builtins that read or write
the world are not fine either, nor is ``hash``, which differs between processes for strings and
bytes.

Run: ``python scripts/purity.py`` (``make check`` does). Prints each breach; exit code 1 if any.
"""

import ast
import sys
from collections.abc import Iterator
from configparser import ConfigParser
from pathlib import Path

import grimp

ROOT = Path(__file__).resolve().parent.parent

BUILTINS = {"open", "print", "input", "exec", "eval", "breakpoint", "hash", "__import__"}
ONLY = {"random": {"Random"}}
"""Of these modules only the named attributes may be used."""
NEVER = {"now", "utcnow", "today"}
"""Attributes of datetime's classes that read the clock."""


def breaches(source: str) -> Iterator[tuple[int, str]]:
    """Yield (line, what) for each impure use in ``source``."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Call(func=ast.Name(id=name)) if name in BUILTINS:
                yield node.lineno, f"calls {name}()"
            case ast.Attribute(value=ast.Name(id=module), attr=attr) if attr not in ONLY.get(module, {attr}):
                yield node.lineno, f"uses {module}.{attr}"
            case ast.ImportFrom(module=str(module), names=names) if module in ONLY:
                for alias in names:
                    if alias.name not in ONLY[module]:
                        yield node.lineno, f"imports {module}.{alias.name}"
            case ast.Import(names=names):
                for alias in names:
                    if alias.asname and alias.name in ONLY:
                        yield node.lineno, f"imports {alias.name} under another name"
            case ast.Call(func=ast.Attribute(value=value, attr=attr)) if attr in NEVER and _is_datetime(
                value
            ):
                yield node.lineno, f"reads the clock: {ast.unparse(node.func)}()"


def _is_datetime(value: ast.expr) -> bool:
    return ast.unparse(value).split(".")[-1] in {"datetime", "date"}


def read_contracts(root: Path) -> tuple[list[str], dict[str, dict[str, list[str]]]]:
    """Return the project's packages, and its import contracts by id, with each option as a list of lines."""
    config = ConfigParser()
    config.read_string((root / ".importlinter").read_text())
    contracts = {
        section.rpartition(":")[2]: {key: value.strip().splitlines() for key, value in config.items(section)}
        for section in config.sections()
        if section.startswith("importlinter:contract:")
    }
    return config["importlinter"]["root_packages"].split(), contracts


def pure_files(root: Path) -> list[Path]:
    """Return the source files of the pure packages, and those that are marked."""
    packages, contracts = read_contracts(root)
    pure = [root / name.replace(".", "/") for name in contracts["pure"]["source_modules"]]
    if modules := [path.name for path in pure if not path.is_dir()]:
        raise SystemExit(f'the contract "pure" lists packages only; mark these with PURE instead: {modules}')
    files = sorted(file for package in packages for file in (root / package).rglob("*.py"))
    return [file for file in files if any(map(file.is_relative_to, pure)) or _is_marked(file)]


def _is_marked(file: Path) -> bool:
    source = file.read_text()
    return source.startswith('"""') and "PURE" in source[3:].partition('"""')[0].partition("\n\n")[0]


def forbidden_imports(root: Path, files: list[Path]) -> Iterator[str]:
    """Yield, for each file that imports something forbidden, the shortest chain of imports to it."""
    packages, contracts = read_contracts(root)
    graph = grimp.build_graph(*packages, include_external_packages=True, cache_dir=None)
    for allowed in contracts["pure"]["ignored_imports"]:
        importer, imported = allowed.split(" -> ")
        graph.remove_import(importer=importer, imported=imported)
    names = contracts["pure"]["forbidden_modules"]
    forbidden = {module for module in graph.modules for name in names if f"{module}.".startswith(f"{name}.")}
    for file in files:
        module = ".".join(file.relative_to(root).with_suffix("").parts).removesuffix(".__init__")
        if reached := sorted(graph.find_upstream_modules(module) & forbidden):
            chains = (graph.find_shortest_chain(module, name) or () for name in reached)
            shortest = min(chains, key=len)
            yield " -> ".join(shortest)


def main() -> int:
    sys.path.insert(0, str(ROOT))
    files = pure_files(ROOT)
    found = [
        f"{file.relative_to(ROOT)}:{line}: {what}"
        for file in files
        for line, what in breaches(file.read_text())
    ]
    found += forbidden_imports(ROOT, files)
    print("\n".join(found) if found else f"Pure: {len(files)} modules checked.")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
