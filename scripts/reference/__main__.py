"""Write the pages of ``docs/reference/`` that are made from the code, or compare them with it.

    python scripts/reference            # write the pages
    python scripts/reference --check    # exit 1, with a diff, where they are not what the code says

``options.md`` is made by ``operators``, ``aws-services.md`` by ``aws``. ``python-client.md`` is made
here, from the docstrings of the client's modules. These are parsed, not imported: signatures stand on the
page as they were written. What has no docstring is not on it.
"""

import argparse
import ast
import difflib
import re
import sys
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple, TypeGuard

from scripts.reference.aws import aws_services
from scripts.reference.operators import reference

ROOT = Path(__file__).resolve().parents[2]
USUAL = ("timeout_s: Timeout", "at: int | None", "consistency: Consistency", "label: str")
"""Parameters whose type is given once, in the introduction."""
BYTES = ("key", "start", "end", "name", "value")
"""Parameters that are bytes unless they have another type."""
SHOWN_BY_DEFAULT = r": (?:bool(?= = (?:True|False))|int(?= = \d)|float(?= = \d+\.)|(?:bytes|str)(?= = b?'))"
"""The type of a parameter or an attribute whose default is a literal of that type."""
INTRODUCTION = f"""# Python client

`make reference` writes this page from the docstrings of `journal.client`, `journal.aio`, `journal.sync` and
`journal.recipes`. Start with [Write a client](../tutorials/write-a-client.md). [Errors](#errors) says where
to import each error from; `NotInTime` is in `journal.recipes`.

Signatures leave out these types: {", ".join(f"`{parameter}`" for parameter in USUAL)}.
They also leave out a type that the default shows, and `bytes` for {", ".join(f"`{name}`" for name in BYTES)}.
"""


class Part(NamedTuple):
    """A part of the page: what it shows of which modules, in this order."""

    title: str
    shown: tuple[tuple[str, tuple[str, ...]], ...]
    introduction: str = ""


PARTS = (
    Part(
        "A client",
        (("journal/client/journal.py", ("connect", "Journal")), ("journal/client/run.py", ("run",))),
    ),
    Part("With asyncio", (("journal/aio.py", ("connect", "AsyncJournal", "AsyncTail", "AsyncLease")),)),
    Part("Without an event loop", (("journal/sync.py", ("connect", "SyncJournal", "SyncTail")),)),
    Part(
        "What a client gives",
        (
            ("journal/client/transactions.py", ("Transaction",)),
            ("journal/client/tails.py", ("Tail", "SnapshotPage")),
            ("journal/connection.py", ("TailMessage", "GetReply", "ScanReply")),
            ("journal/decoding.py", ("Commit", "Change")),
            ("journal/versions.py", ("Record",)),
            ("journal/client/replica.py", ("Replica",)),
            ("journal/client/leases.py", ("Lease",)),
        ),
    ),
    Part(
        "Recipes",
        (
            ("journal/recipes/locks.py", ("lock", "leader", "semaphore")),
            ("journal/recipes/barriers.py", ("wait_for", "barrier", "double_barrier")),
            ("journal/client/fences.py", ("unfenced",)),
            ("journal/recipes/work.py", ("enqueue", "take", "Taken", "count")),
            ("journal/recipes/consumers.py", ("consume", "caught_up")),
            ("journal/recipes/waiting_lines.py", ("Held", "NotInTime")),
        ),
    ),
    Part("Keys", (("journal/keys.py", ("TupleKeys",)),)),
    Part(
        "Offers",
        (
            (
                "journal/offers.py",
                (
                    *("Offer", "Put", "Delete", "DeleteRange", "Adjust", "SetAdd", "SetRemove"),
                    *("LeaseGrant", "LeaseRevoke", "Rejected", "Reason", "Expired", "prefix_range"),
                ),
            ),
        ),
    ),
    Part(
        "Errors",
        (
            (
                "journal/client/errors.py",
                ("OfferRejected", "OfferUnknown", "OffersUnresolved", "LeaseLost", "OfferId"),
            ),
            (
                "journal/errors.py",
                (
                    *("JournalError", "Unavailable", "Overloaded", "OfferInvalid", "InvalidRequest"),
                    *("RevisionCompacted", "RevisionInFuture", "WrongCluster"),
                    *("PermissionDenied", "QuotaExceeded", "LeasesPaused"),
                ),
            ),
            ("journal/connection.py", ("NotTrusted",)),
        ),
        "Import the first five classes from `journal.client`, `NotTrusted` from `journal.connection`, and the"
        " others from `journal.errors`.",
    ),
    Part("Settings", (("journal/client/config.py", ("ClientConfig",)),)),
)

OWN = {
    *("Tail.prepare", "Tail.run", "Replica.run", "Replica.wait_ready", "Transaction.offer"),
    *("Lease.keep_while_asked_for", "Lease.keep", "Lease.release", "ClientConfig.validate"),
    *("Tail.arrival", "Tail.take", "Tail.take_in", "Tail.take_commit"),
    *("Lease.loss", "Lease.may_exist", "Lease.tied_to", "Lease.forfeit"),
}
"""What the client itself calls: not on the page."""

Function = ast.FunctionDef | ast.AsyncFunctionDef


def page() -> str:
    """Return the whole page."""
    lines = [INTRODUCTION]
    for part in PARTS:
        lines.append(f"## {part.title}\n")
        if part.introduction:
            lines.append(f"{part.introduction}\n")
        for path, names in part.shown:
            module = ast.parse((ROOT / path).read_text(encoding="utf-8"))
            defined = {node.name: node for node in module.body if isinstance(node, ast.ClassDef | Function)}
            for name in names:
                if name not in defined:
                    sys.exit(f"scripts/reference looks for {name} in {path}, where it is not: tell it where")
                node = defined[name]
                lines += _class(node) if isinstance(node, ast.ClassDef) else _function(node, "###")
    return "\n".join(lines).rstrip() + "\n"


def _class(node: ast.ClassDef) -> Iterator[str]:
    bases = [
        base
        for base in map(ast.unparse, node.bases)
        if base.endswith(("Error", "Exception", "Request", "Denied", "Cluster"))
    ]
    yield f"### `{node.name}{f'({bases[0]})' if bases else ''}`\n"
    if node.name.islower():  # it is called as a function is
        maker = next(each for each in node.body if _is_maker(each))
        yield f"```python\nasync with {node.name}({_arguments(maker)})\n```\n"
    yield _prose(ast.get_docstring(node))
    yield from _attributes(node)
    for each in node.body:
        if (
            isinstance(each, Function)
            and ast.get_docstring(each)
            and not each.name.startswith("_")
            and f"{node.name}.{each.name}" not in OWN
        ):
            yield from _function(each, "####")


def _attributes(node: ast.ClassDef) -> Iterator[str]:
    """Yield what is declared in a class, and in its ``__init__`` with a text of its own."""
    found = []
    for body in (node.body, *(each.body for each in node.body if _is_maker(each))):
        for each, after in pairwise([*body, ast.Pass()]):
            if not isinstance(each, ast.AnnAssign | ast.Assign):
                continue
            name = ast.unparse(each.target if isinstance(each, ast.AnnAssign) else each.targets[0])
            name = name.removeprefix("self.")
            said = after.value if isinstance(after, ast.Expr) else None
            text = " ".join(_prose(str(said.value)).split()) if isinstance(said, ast.Constant) else ""
            if name.startswith("_") or "." in name or not (text or body is node.body):
                continue
            kind = f": {ast.unparse(each.annotation).strip("'")}" if isinstance(each, ast.AnnAssign) else ""
            given = "" if each.value is None or body is not node.body else ast.unparse(each.value)
            value = f" = {given}" if given not in ("", repr(name)) and "field(" not in given else ""
            declared = re.sub(SHOWN_BY_DEFAULT, "", f"{name}{kind}{value}")
            found.append(f"- `{declared}`{f': {text}' if text else ''}")
    if found:
        yield "\n".join(found) + "\n"


def _is_maker(node: ast.stmt) -> TypeGuard[Function]:
    return isinstance(node, Function) and node.name == "__init__"


def _function(node: Function, heading: str) -> Iterator[str]:
    marks = [ast.unparse(each) for each in node.decorator_list]
    if "overload" in marks:
        return
    waits = "await " if isinstance(node, ast.AsyncFunctionDef) else ""
    if any(mark in ("asynccontextmanager", "block") for mark in marks):
        waits = "async with "
    elif "contextmanager" in marks:
        waits = "with "
    arguments = _arguments(node)
    if "call" in marks or "block" in marks:
        arguments = f"journal, {arguments}"
    returns = ast.unparse(node.returns) if node.returns and waits in ("", "await ") else "None"
    result = "" if returns == "None" else f" -> {returns}"
    signature = node.name if "property" in marks else f"{waits}{node.name}({arguments}){result}"
    yield f"{heading} `{node.name}`\n"
    if "property" not in marks:
        yield f"```python\n{signature}\n```\n"
    yield _prose(ast.get_docstring(node))


def _arguments(node: Function) -> str:
    named = re.sub(r"^(self|journal: Journal)(, |$)", "", ast.unparse(node.args))
    named = re.sub(r"^journal: [\w |]+", "journal", named)  # any of the three clients
    named = named.replace("=", " = ")
    named = re.sub(f"{SHOWN_BY_DEFAULT} = ", "=", named)
    named = re.sub(rf"\b({'|'.join(BYTES)}): bytes(?=,|$)", r"\1", named)
    for parameter in USUAL:
        named = named.replace(f"{parameter} = ", f"{parameter.partition(':')[0]}=")
    return named


def _prose(text: str | None) -> str:
    """Return a docstring as Markdown."""
    text = re.sub(r"\.\. code-block:: python\n\n((?: {4}.*\n?|\n)+)", _block, f"{text or ''}\n")
    text = re.sub(r"^(``\w+``): ", r"- \1: ", text, flags=re.MULTILINE)
    text = re.sub(r"(?<=.)\n(?=- ``)", "\n\n", text)  # MkDocs needs a blank line before a list
    return text.replace("``", "`").replace("`\x00", "```").rstrip() + "\n"


def _block(found: re.Match[str]) -> str:
    code = "\n".join(line.removeprefix("    ") for line in found[1].rstrip().splitlines())
    return f"`\x00python\n{code}\n`\x00\n\n"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python scripts/reference", description=__doc__)
    parser.add_argument("--check", action="store_true", help="compare only")
    is_check = parser.parse_args().check
    stale = 0
    pages = {"python-client.md": page(), "options.md": reference(), "aws-services.md": aws_services()}
    for name, made in pages.items():
        path = ROOT / "docs/reference" / name
        if not is_check:
            path.write_text(made, encoding="utf-8")
            continue
        kept = path.read_text(encoding="utf-8") if path.exists() else ""
        lines = difflib.unified_diff(kept.splitlines(), made.splitlines(), "committed", "code", lineterm="")
        sys.stdout.writelines(f"{line}\n" for line in lines)
        if kept != made:
            print(f"docs/reference/{name} is not what the code says: `make reference` writes it")
            stale = 1
    return stale


if __name__ == "__main__":
    sys.exit(main())
