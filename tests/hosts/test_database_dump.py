"""The volume guide's commands for a logical dump, against a real PostgreSQL."""

import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

GUIDE = Path(__file__).parents[2] / "docs/guides/volumes.md"


@pytest.fixture
def run():
    """Return what runs a command beside a new server, which listens only on a socket in its directory."""

    def run(*command, stdin=b""):
        return subprocess.check_output(command, input=stdin, env=environment, cwd=folder, user="nobody")

    with TemporaryDirectory(dir="/tmp") as folder:
        shutil.chown(folder, "nobody")
        programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
        environment = {"PATH": f"{programs}:{os.defpath}", "PGHOST": folder, "PGDATA": f"{folder}/data"}
        run("initdb", "--no-sync", "-U", "postgres", "-A", "trust")
        run("pg_ctl", "start", "-l", "log", "-o", f"-h '' -k {folder}")
        yield run
        run("pg_ctl", "stop", "-m", "immediate")


def test_the_load_command_undoes_a_migration_and_a_damaged_dump_costs_nothing(run):
    def query(sql):
        return run("psql", "-U", "postgres", "-Atc", sql, "shop").strip()

    dump, load = (
        shlex.split(re.search(pattern, GUIDE.read_text())[1])
        for pattern in ("--dump '(pg_dump[^']*)'", "load='([^']*)'")
    )
    run("createdb", "-U", "postgres", "shop")
    query("create table orders (n int primary key); insert into orders select generate_series(1, 100)")
    saved = run(*dump)
    query("delete from orders where n > 10; create table items (o int references orders)")
    with pytest.raises(subprocess.CalledProcessError):
        run(*load, stdin=saved[:-50])
    assert query("select count(*), to_regclass('items') from orders") == b"10|items"
    run(*load, stdin=saved)
    assert query("select count(*), to_regclass('items') from orders") == b"100|"
