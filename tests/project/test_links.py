"""What the manual names is there: pages, headings, files, commands with their options, events of the log."""

import re
import subprocess
from pathlib import Path

import click
import pytest

from synod.cli.app import app

ROOT = Path(__file__).parents[2]
PAGES = [ROOT / "README.md", ROOT / "CHANGELOG.md", *sorted((ROOT / "docs").rglob("*.md"))]


def anchors(page: Path) -> set[str]:
    """The anchors that GitHub gives the headings of a page."""
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)
    titles = [
        re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", title) for title in re.findall(r"^#+ (.+)$", text, re.M)
    ]
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_every_link_leads_to_a_file_and_a_heading(page: Path) -> None:
    for target in re.findall(r"\]\(([^)\s]+)\)", page.read_text()):
        if re.match(r"\w+:", target):
            continue
        name, _, anchor = target.partition("#")
        there = page.parent / name if name else page
        assert there.exists(), f"{page.name} links to {target}"
        assert not anchor or anchor in anchors(there), f"{page.name} links to {target}"


@pytest.mark.system
def test_every_page_that_the_code_names_exists() -> None:
    pattern = r"\bdocs/[a-zA-Z/-]+\.md(#[a-z0-9_-]+)?"
    command = ["git", "grep", "-IoE", pattern, "--", ".", ":!tests/released/*/*"]  # releases had other pages
    mentions = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    assert len(mentions) > 5
    for mention in mentions:
        name, _, anchor = mention.rpartition(":")[2].partition("#")
        assert (ROOT / name).exists(), mention
        assert not anchor or anchor in anchors(ROOT / name), mention


def test_the_readme_leads_to_an_index_of_every_page() -> None:
    assert "](docs/README.md)" in (ROOT / "README.md").read_text()
    index = ROOT / "docs/README.md"
    listed = {(index.parent / name).resolve() for name in re.findall(r"\]\((.+?)\)", index.read_text())}
    assert not {page.resolve() for page in PAGES if page != index} - listed


@pytest.mark.parametrize(
    "page", ["agent", "backup-and-recovery", "deploy", "members", "operations", "troubleshooting", "services"]
)
def test_events_of_the_log_that_operators_are_told_of_are_logged(page: str) -> None:
    text = "".join(path.read_text() for path in PAGES if path.stem == page)  # its guide and its reference
    assert text
    subjects = "agent|cgroups|disk|http|instance|journal|leader|lease|members|node|peer|snapshot|space"
    named = set(re.findall(rf"`((?:{subjects})\.[a-z]+(?:_[a-z]+)*)`", text))
    sources = (
        path
        for room in ("journal", "agent", "schedulers", "synod/api")
        for path in (ROOT / room).rglob("*.py")
    )
    logged = set(re.findall(r"\"([a-z]+\.[a-z_]+)\"", "".join(path.read_text() for path in sources)))
    assert not named - logged


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_commands_and_their_options_exist(page: Path) -> None:
    text = page.read_text().replace("\\\n", " ")
    for line in re.findall(r"(?:[`$/(] ?|\| |bin/)synod ([a-z][^`\n|#;&)]*)", text):
        words = re.sub(r"'[^']*'", "VALUE", line).partition(" -- ")[0].split()
        command: click.Command = app
        while isinstance(command, click.Group) and words and words[0] in command.commands:
            command = command.commands[words.pop(0)]
        assert command is not app, f"{page.name}: synod {line}"
        if command.name == "systemd" and words and words[0] in app.commands:
            command = app.commands[words[0]]
        known = {option for param in command.params for option in param.opts}
        named = {word.partition("=")[0] for word in words if re.match(r"--?[a-z]", word)}
        named = {  # -it is -i -t
            each for it in named for each in ([it] if it[1] == "-" else [f"-{letter}" for letter in it[1:]])
        }
        assert named <= known | {"--help"}, f"{page.name}: synod {line}"
