"""docs/tutorials/write-a-client.md names things that exist, and its examples work."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

import journal.client
from journal.client import ClientConfig, Counters, Journal
from journal.sync import SyncJournal
from synod.local import LocalCluster

ROOT = Path(__file__).parents[3]
PAGE = ROOT / "docs/tutorials/write-a-client.md"
TEXT = PAGE.read_text()


def test_client_tutorial_has_no_broken_links() -> None:
    for target in re.findall(r"\]\(([^)#]+)\)", TEXT):
        assert (PAGE.parent / target).exists(), target


def test_client_tutorial_mentions_every_example_program() -> None:
    for path in (ROOT / "scripts" / "examples").glob("*.py"):
        assert f"scripts/examples/{path.name}" in TEXT, path.name


def test_methods_and_imports_in_the_client_tutorial_exist() -> None:
    for name in re.findall(r"\bjournal\.(\w+)\(", TEXT):
        assert hasattr(SyncJournal if name == "close" else Journal, name), name
    for name in re.findall(r"from journal\.client import ([\w, ]+)", TEXT):
        assert all(hasattr(journal.client, part.strip()) for part in name.split(","))


def test_documented_defaults_match_the_config() -> None:
    config = ClientConfig()
    assert (config.backoff_min_s, config.backoff_max_s) == (0.01, 0.25)
    assert config.message_offers_max == 4_096
    assert config.tail_silence_max_s == 4.0
    assert config.tail_progress_interval_s == 1.0
    assert hasattr(Counters(), "stale_answers")


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["-i", "-"], ids=["pasted", "as a script"])
def test_tutorial_code_prints_what_its_comments_say(processes: LocalCluster, mode: str) -> None:
    code = "\n".join(re.findall(r"```python\n(.*?)```", TEXT, re.DOTALL))
    code = re.sub(r"127\.0\.0\.1:[\d.:,]+", ",".join(processes.endpoints), code)
    code = code.replace("tour/", f"tour{mode}/")  # both runs share the cluster
    shown = re.findall(r"print\(.*  # (.*)", code)
    assert len(shown) == code.count("print(") > 0
    done = subprocess.run([sys.executable, mode], input=code, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0 and not re.search("Traceback|Error", done.stderr), done
    # The prompt also echoes the revisions that calls return.
    assert [line for line in done.stdout.splitlines() if not line.isdigit()] == shown
