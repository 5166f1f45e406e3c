"""Output of ``synod apply``: each step as it completes, or all of them as JSON."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import click

from journal.util.text import printable
from synod.apply.difference import Change
from synod.apply.steps import CREATE, KEEP, REGISTER, REMOVE, UPDATE, Step
from synod.cli.failures import UNAVAILABLE, CommandFailed
from synod.cli.output import emit, warn

UNCHANGED = "Nothing was changed."
_DONE = {REGISTER: "registered", CREATE: "created", UPDATE: "updated", KEEP: "unchanged", REMOVE: "removed"}


def steps_in(result: Mapping[str, Any], source: str) -> list[Step]:
    """Return those of the API's answer to ApplyProject."""
    return [
        Step(step["kind"], step["name"], step["action"], source, changes, is_new=step["is_new"])
        for step in result["steps"]
        for changes in [tuple(Change(**change) for change in step["changes"])]
    ]


def show_log(result: Mapping[str, Any], as_json: bool) -> None:
    """Print the last lines that the API's answer to WaitProject has."""
    if result.get("log") and not as_json:
        warn(
            "\n  | ".join(
                ["the last lines of the command before the release:", *map(printable, result["log"])]
            )
        )


class Report:
    def __init__(self, dry_run: bool, as_json: bool) -> None:
        self._dry_run, self._as_json = dry_run, as_json
        self.document: dict[str, Any] = {"dry_run": dry_run, "steps": [], "notes": []}
        self.registered: dict[str, str] = {}
        """The revisions that were registered, by family."""

    @property
    def has_changed(self) -> bool:
        return any(each["action"] != KEEP for each in self.document["steps"])

    def note(self, notes: Iterable[str], kind: str = "note") -> None:
        for note in notes:
            self.document["notes"].append(note)
            if not self._as_json:
                click.echo(f"{kind}: {printable(note)}", err=True)

    def warn(self, warning: str) -> None:
        self.note([warning], "warning")

    def add(self, step: Step, name: str) -> None:
        changes = list(map(self._with_revision, step.changes))
        facts = {"kind": step.kind, "name": name, "action": step.action, "source": step.source}
        self.document["steps"].append({**facts, "changes": [each._asdict() for each in changes]})
        if self._as_json:
            return
        what = _DONE[step.action] if not self._dry_run or step.action == KEEP else f"to {step.action}"
        click.echo(f"{step.kind} {printable(name)}: {what}")
        for change in changes if self._dry_run or not step.is_new else ():
            if not (change.before is None and change.place.endswith(f"[{change.after}].name")):
                click.echo(f"  {change}")

    @contextmanager
    def failing(self, hint: str = "") -> Iterator[None]:
        """Have a failure say what was done before it."""
        try:
            yield
        except CommandFailed as error:
            emit(self._as_json, self.document)
            if hint:
                error.hint = hint
            elif self.has_changed and not self._dry_run:
                error.hint = "The changes above were made. Apply the same files again to continue."
            elif error.code == UNAVAILABLE:
                error.hint = error.hint or "Apply the same files again to continue."
            else:
                error.hint = error.hint or UNCHANGED
            raise

    def _with_revision(self, change: Change) -> Change:
        """Name the revision that an earlier step has registered."""
        if change.place != "taskDefinition" or ":" in change.after:
            return change
        return change._replace(after=self.registered.get(change.after, f"{change.after} (its next revision)"))
