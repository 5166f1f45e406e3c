"""What the documents name is there: tests, planted bugs, files."""

import ast
import re
from pathlib import Path

import pytest

from tests.journal.paxos.planted import BUGS
from tests.released.promises import dotted_names, resolves, sources
from tests.sim.mutants import MUTANTS
from tests.sim_cluster.planted import BUGS as CLUSTER_BUGS

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
PAGES = sorted(DOCS.rglob("*.md"))
SAFETY = (ROOT / "docs/concepts/safety.md").read_text()


def _names(path: Path) -> set[str]:
    """The functions that a test file has."""
    return set(re.findall(r"^ *(?:async )?def (\w+)", path.read_text(), re.MULTILINE))


@pytest.mark.slow
def test_every_test_that_a_document_names_exists() -> None:
    tests = set().union(*(_names(path) for path in (ROOT / "tests").rglob("*.py")))
    for path in PAGES:
        named = set(re.findall(r"`(test_[a-z0-9_]+)`", path.read_text()))
        assert not named - tests, f"{path.name} names tests that are not there: {sorted(named - tests)}"
    assert len(re.findall(r"`test_[a-z0-9_]+`", SAFETY)) > 20


def test_every_planted_bug_of_the_core_is_named() -> None:
    named = set(re.findall(r"`([a-z0-9_]+)`", SAFETY))
    assert not BUGS.keys() - named, f"planted, and not in safety.md: {sorted(BUGS.keys() - named)}"
    table = SAFETY[SAFETY.index("## Agreement") : SAFETY.index("## The disk")]
    stories = {
        name
        for row in table.splitlines()
        if row.startswith("| ") and row.count("|") == 4
        for name in re.findall(r"`([a-z0-9_]+)`", row.rsplit("|", 2)[1])
        if not name.startswith("test_")
    }
    unplanted = stories - BUGS.keys() - MUTANTS.keys()
    assert stories and not unplanted, f"no such bug is planted: {sorted(unplanted)}"


def test_the_bugs_beside_the_promises_are_planted() -> None:
    table = SAFETY[: SAFETY.index("## Agreement")]
    rows = re.findall(r"([^|]*)\| (`[^|]*) \|$", table, re.MULTILINE)
    assert len(rows) > 10
    for checker, planted in rows:
        for name in re.findall(r"\w+", planted):
            assert name in MUTANTS or CLUSTER_BUGS[name].rule in checker


@pytest.mark.parametrize("path", [str(page.relative_to(DOCS)) for page in PAGES])
def test_every_file_that_a_document_names_exists(path: str) -> None:
    text = (DOCS / path).read_text()
    for name in re.findall(
        r"`((?:journal|tests|scripts|synod|cluster|schedulers|agent|api|docs)/[\w./-]+)`", text
    ):
        assert (ROOT / name).exists(), f"docs/{path} names {name}, which is not there"


@pytest.mark.slow
def test_every_python_name_in_the_manual_resolves() -> None:
    names = dotted_names(ROOT, ["README.md", "docs/**/*.md", "docs/**/*.py", "scripts/examples/**/*.py"])
    source = "".join(file.read_text() for _, file in sources(ROOT))
    quoted = set(re.findall(r'"(\w+(?:\.\w+)+)', source))  # attributes, labels and the events of logs
    assert {"journal.client.connect", "journal.recipes.lock", "journal.transact"} <= set(names)
    assert [name for name in names if not resolves(name) and name.removesuffix(".NAME") not in quoted] == []


def test_tutorials_and_guides_stay_short() -> None:
    pages = [page for page in PAGES if page.relative_to(DOCS).parts[0] in ("tutorials", "guides")]
    words = sum(len(page.read_text().split()) for page in pages)
    assert 0 < words <= 35_000, "move exact rules and limits to docs/reference"


def test_the_readme_quotes_the_ratios_that_were_measured() -> None:
    quoted = re.findall(r"(\| [\d.]+ \|) (?:higher|lower) ", (ROOT / "README.md").read_text())
    measured = (DOCS / "concepts/performance.md").read_text()
    assert quoted and not [ratio for ratio in quoted if ratio not in measured]


def test_the_feature_map_names_modules_that_exist() -> None:
    lines = (DOCS / "concepts/architecture.md").read_text().split("| Feature |")[1].split("\n\n")[0]
    head, _, *rows = lines.splitlines()
    for row in rows:
        for directory, cell in zip(re.findall(r"`(.+?)`", head), row.split("|")[2:-1], strict=True):
            for name in re.findall(r"`(.+?)`", cell):
                path = ROOT / directory / name
                assert path.is_dir() or path.with_suffix(".py").exists(), path


def test_the_modules_that_a_package_lists_are_there() -> None:
    packages = [
        init
        for top in ("journal", "cluster", "schedulers", "agent", "synod")
        for init in sorted((ROOT / top).rglob("__init__.py"))
    ]
    listed = 0
    for init in packages:
        docstring = ast.get_docstring(ast.parse(init.read_text())) or ""
        for names in re.findall(r"^\* ((?:``\w+``(?:, )?)+):", docstring, re.MULTILINE):
            for name in re.findall(r"\w+", names):
                listed += 1
                there = (init.parent / f"{name}.py").exists() or (init.parent / name).is_dir()
                assert there, f"{init.relative_to(ROOT)} lists {name}, which is not there"
    assert listed > 100
