"""Hooks for ``make docs``, so that the same Markdown works in the repository and as a site.

The navigation is read from ``docs/README.md``. Whatever a page links to outside ``docs/`` becomes a page
under ``repository/``. A link to nothing is left for MkDocs to report.
"""

import os
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
RELATIVE_LINK = re.compile(r"(?<=\]\()[\w.][\w./-]*(?=[)#])")
NOT_SEARCHED = "---\nsearch:\n  exclude: true\n---\n"


def on_config(config: MkDocsConfig) -> None:
    config.nav = [{"Contents": "README.md"}]
    for section in (DOCS / "README.md").read_text(encoding="utf-8").split("\n## ")[1:]:
        links = re.findall(r"\[([^\]]+)\]\(([^)]+)\)", section)
        pages = [{title: _uri((DOCS / target).resolve())} for title, target in links]
        config.nav.append({section.partition("\n")[0]: pages})


def on_files(files: Files, config: MkDocsConfig) -> None:
    pending = [(DOCS / file.src_uri, file) for file in files.documentation_pages()]
    while pending:
        source, file = pending.pop()
        file.content_string, targets = _relink(source, file.content_string)
        for target in targets:
            if target.is_relative_to(DOCS) or _uri(target) in files.src_uris:
                continue
            added = File.generated(
                config, _uri(target), content=_markdown(target), inclusion=InclusionLevel.NOT_IN_NAV
            )
            files.append(added)
            if target.suffix == ".md" or target.is_dir():
                pending.append((target, added))


def on_page_content(html: str, **_: object) -> str:
    """Unescape the pipes in tables' code spans: GitHub needs the backslash, and MkDocs would show it."""
    return re.sub(r"<td.*?</td>", lambda cell: cell[0].replace("\\|", "|"), html)


def _uri(path: Path) -> str:
    """Return the place of a repository's file or directory among the site's sources."""
    if path.is_relative_to(DOCS):
        return str(path.relative_to(DOCS))
    return f"repository/{path.relative_to(ROOT)}".removesuffix(".md") + ".md"


def _relink(source: Path, text: str) -> tuple[str, list[Path]]:
    """Return a page's text with its links as the site needs them, and their targets."""
    targets = []

    def replace(link: re.Match[str]) -> str:
        target = (source.parent / link[0]).resolve()
        if not target.exists() or not target.is_relative_to(ROOT):
            return link[0]
        targets.append(target)
        return os.path.relpath(_uri(target), Path(_uri(source)).parent)

    return RELATIVE_LINK.sub(replace, text), targets


def _markdown(path: Path) -> str:
    """Return Markdown as it is, source code in a fence, and a directory as a list of its files."""
    if path.suffix == ".md":
        return path.read_text(encoding="utf-8")
    if path.is_dir():
        names = sorted(file.name for file in path.glob("[!.]*") if file.is_file())
        body = "\n".join(f"- [`{name}`]({path.name}/{name})" for name in names)
    else:
        body = f"``````{path.suffix[1:]}\n{path.read_text(encoding='utf-8')}\n``````"
    return f"{NOT_SEARCHED}# `{path.relative_to(ROOT)}`\n\n{body}\n"
