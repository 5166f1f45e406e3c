"""The project's own rules hold, and what enforces them is shown to catch a breach."""

import pkgutil
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import cluster
from scripts.circles import PACKAGES as EVERYTHING
from scripts.circles import circles, imports_of
from scripts.purity import breaches, pure_files, read_contracts

ROOT = Path(__file__).resolve().parents[2]
ROOT_PACKAGES, CONTRACTS = read_contracts(ROOT)

PLANTED = {
    "journal/types.py": "import cluster",
    "schedulers/placement/place.py": "import agent",
    "journal/limits.py": "from journal import planted",
    "cluster/status/health.py": "import journal.planted",
    "journal/client/planted.py": "import grpc",
    "journal/node/node.py": "import plyvel",
    "agent/host/size.py": "import agent.client",
    "synod/api/core/settings.py": "import synod.api.sts",
    "synod/compose/project.py": "import synod.commands.session",
    "cluster/fit/demands.py": "import cluster.pools.growth",
    "schedulers/losses.py": "lazy import schedulers.sdk",
    "synod/api/batch/jobs.py": "import synod.api.ecs.tasks",
    "journal/planted.py": "import socket",
    "journal/paxos/core.py": "import journal.space",
}
"""One breach of each contract; that of purity goes through another module."""

BROKEN = {
    "The journal's packages": ("journal.paxos.core -> journal.space",),
    "The cluster's packages": ("cluster.fit.demands -> cluster.pools.growth",),
    "The schedulers' packages": ("schedulers.losses -> schedulers.sdk",),
    "The agent's packages": ("agent.host.size -> agent.client",),
    "The API's packages": ("synod.api.core.settings -> synod.api.sts",),
    "The packages of synod": ("synod.compose.project -> synod.commands.session",),
    "Other packages use only": ("synod.api.batch.jobs -> synod.api.ecs.tasks",),
    "Imports go one way": ("journal.types -> cluster", "schedulers.placement.place -> agent"),
    "The modules that decide": ("journal.limits -> journal.planted",),
    "Only journal.rpc knows": ("journal.client.planted -> grpc",),
    "Only journal.storage.leveldb": ("journal.node.node -> plyvel",),
}


@pytest.mark.slow
def test_each_import_contract_catches_a_planted_import(tmp_path: Path) -> None:
    for package in ROOT_PACKAGES:
        shutil.copytree(
            ROOT / package, tmp_path / package, ignore=shutil.ignore_patterns("__pycache__", "*.so")
        )
    shutil.copy(ROOT / ".importlinter", tmp_path)
    for name, line in PLANTED.items():
        file = tmp_path / name
        before = file.read_text() if file.exists() else ""
        file.write_text(f"{before}\n{line}\n")
    program = "import sys; from importlinter.cli import lint_imports_command as main; sys.exit(main())"
    done = subprocess.run(
        [sys.executable, "-c", program, "--no-cache"],
        cwd=tmp_path,
        env={"PYTHONPATH": str(tmp_path), "PATH": "", "COLUMNS": "300"},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 1, done.stdout + done.stderr
    assert len(BROKEN) == len(CONTRACTS)
    for contract in CONTRACTS.values():
        [name] = contract["name"]
        assert re.search(re.escape(name) + r".* BROKEN", done.stdout), done.stdout
        [chains] = [chains for start, chains in BROKEN.items() if name.startswith(start)]
        for chain in chains:
            assert chain in done.stdout
    (tmp_path / "scripts").mkdir()
    script = shutil.copy(ROOT / "scripts" / "purity.py", tmp_path / "scripts")
    done = subprocess.run([sys.executable, script], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 1 and "cluster.status.health -> journal.planted -> socket" in done.stdout


def test_the_clusters_docstring_names_its_parts_from_the_bottom_up() -> None:
    parts = re.findall(r"``(\w+)``: ", cluster.__doc__)
    assert sorted(parts) == sorted(module.name for module in pkgutil.iter_modules(cluster.__path__))
    layers = reversed(CONTRACTS["cluster"]["layers"])
    assert parts == [part for layer in layers for part in layer.split(" | ")]


def test_no_modules_import_each_other_in_a_circle() -> None:
    assert set(EVERYTHING) >= set(ROOT_PACKAGES)
    assert list(circles(imports_of(*EVERYTHING))) == []


def test_circles_are_found_also_where_one_lies_in_another() -> None:
    imports = {"a": {"b", "c"}, "b": {"c"}, "c": {"a"}, "d": {"a", "d"}, "e": {"d"}}
    found = [sorted(circle[1:]) for circle in circles(imports)]
    assert sorted(found) in ([["a", "b", "c"], ["a", "c"], ["d"]], [["a", "c"], ["d"]]), found
    assert list(circles({"a": {"b"}, "b": {"c"}, "c": set()})) == []


def test_an_import_for_types_counts_for_a_circle(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    package = tmp_path / "planted_circle"
    package.mkdir()
    (package / "__init__.py").touch()
    (package / "one.py").write_text("from planted_circle import two\n")
    (package / "two.py").write_text(
        "from typing import TYPE_CHECKING\nif TYPE_CHECKING:\n    from planted_circle import one\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    [circle] = circles(imports_of("planted_circle"))
    assert sorted(set(circle)) == ["planted_circle.one", "planted_circle.two"]


@pytest.mark.parametrize(
    ("source", "what"),
    [
        ("import random\nrandom.random()", "uses random.random"),
        ("import random\nrng = random.SystemRandom()", "uses random.SystemRandom"),
        ("from random import Random, choice", "imports random.choice"),
        ("import random as r", "imports random under another name"),
        ("import datetime\ndatetime.datetime.now()", "reads the clock: datetime.datetime.now()"),
        ("from datetime import date\ndate.today()", "reads the clock: date.today()"),
        ("open('x')", "calls open()"),
        ("print(1)", "calls print()"),
        ("hash('x')", "calls hash()"),
    ],
)
def test_purity_finds(source: str, what: str) -> None:
    assert [found for _, found in breaches(source)] == [what]


def test_purity_allows_types_and_arguments() -> None:
    source = "import random\ndef place(rng: random.Random) -> int:\n    return rng.randrange(3)\n"
    assert list(breaches(source)) == []


def test_purity_looks_at_every_pure_module() -> None:
    names = {str(file.relative_to(ROOT)) for file in pure_files(ROOT)}
    assert {
        "journal/space/fold.py",
        "journal/offers.py",
        "journal/paxos/core.py",
        "cluster/state/state.py",
    } <= names
    assert {"schedulers/placement/place.py", "agent/decide/reconcile.py"} <= names


def test_the_license_is_whole() -> None:
    text = (ROOT / "LICENSE").read_text()
    assert "Apache License" in text
    assert "END OF TERMS AND CONDITIONS" in text


def test_make_help_lists_the_targets() -> None:
    done = subprocess.run(["make", "help"], cwd=ROOT, capture_output=True, text=True, timeout=30, check=True)
    for target in ("setup", "up", "down", "demo", "test", "check", "proto", "bench", "chaos", "help"):
        assert re.search(rf"^  make {target} ", done.stdout, re.MULTILINE), target


def test_the_source_uses_nothing_that_a_python_built_for_old_systems_lacks():
    """Such as conda-forge's, whatever the kernel has. ``make test-hosts`` runs on that one."""
    absent = re.compile(
        r"\b(os\.(pidfd_open|P_PIDFD|memfd_create|copy_file_range|MFD_|RWF_)|signal\.pidfd_|fcntl\.F_\w*SEAL"
        r"|socket\.(TCP_NOTSENT_LOWAT|SO_INCOMING_CPU|IPV6_DONTFRAG)|select\.EPOLLEXCLUSIVE|mmap\.MADV_FREE)"
    )
    files = (file for package in EVERYTHING for file in (ROOT / package).rglob("*.py"))
    assert [file for file in files if absent.search(file.read_text())] == [ROOT / "journal/program/pidfd.py"]


def test_the_source_does_not_take_a_failed_stat_for_a_missing_file():
    """``journal.util.files`` has what replaces these methods of ``Path``. The fetcher cannot import it."""
    lenient = re.compile(r"(?<!os\.path)\.(exists|is_dir|is_file|is_symlink)(\(\)|[,)])")
    files = (file for package in EVERYTHING for file in (ROOT / package).rglob("*.py"))
    names = {str(file.relative_to(ROOT)) for file in files if lenient.search(file.read_text())}
    in_product = {name for name in names if not name.startswith(("synod/chaos/", "scripts/"))}
    asks_dir_entries = {"agent/directories/written.py"}  # the methods of ``os.DirEntry`` do raise
    assert in_product - asks_dir_entries == {"agent/mesos/kit.py", "agent/mesos/unpack.py"}


def test_an_applications_own_package_api_is_found(tmp_path: Path) -> None:
    (tmp_path / "api").mkdir()  # without __init__.py, so any installed package of that name would win
    (tmp_path / "api/main.py").write_text("print('mine')\n")
    ran = subprocess.run([sys.executable, "-m", "api.main"], cwd=tmp_path, capture_output=True, text=True)
    assert ran.stdout == "mine\n", ran.stderr
