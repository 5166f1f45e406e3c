"""The options of ``synod cron add`` as a stored schedule has them, and what an update does to them."""

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from cluster.containers.ad_hoc import family_of_command
from cluster.records import Schedule, TaskDefinition

Options = Mapping[str, Any]
"""By the names of ``put_schedule``'s parameters."""


def is_of_command(definition: TaskDefinition) -> bool:
    """Say whether a definition is the ad-hoc one of a command."""
    first, *others = definition.container_definitions
    is_plain = not others and not first.image and bool(definition.cpu and definition.memory)
    return is_plain and family_of_command(first.command) in definition.family


def options_of(schedule: Schedule, command: TaskDefinition | None) -> Options:
    """``command``: the definition that it runs, if that ``is_of_command``."""
    options: dict[str, Any] = {
        "timezone": schedule.timezone,
        "overlap": schedule.overlap.lower(),
        "deadline": schedule.starting_deadline,
        "team": schedule.team,
    }
    if schedule.run:
        options["count"] = schedule.run.count
    if command:
        variables = {each.name: each.value for each in command.container_definitions[0].environment}
        options |= {"cpu": command.cpu, "memory": command.memory, "environment": variables}
    return options


def with_kept(given: Options, stored: Options, defaulted: Collection[str]) -> Options:
    """Return the given options, with the stored values in place of those that are only defaults."""
    return {name: stored.get(name, value) if name in defaulted else value for name, value in given.items()}


def differences(given: Options, stored: Options, final: Options) -> Iterator[str]:
    """Yield what an update has kept although the command did not say so, and what it has changed."""
    if kept := [name for name in given if name in stored and given[name] != stored[name] == final[name]]:
        yield "kept " + ", ".join(f"{_flag(name)} {_shown(stored[name])}" for name in kept)
    for name, old in stored.items():
        if name == "environment":  # their values may be private
            if removed := {key: value for key, value in old.items() if key not in final.get(name, ())}:
                yield f"removed --env {_shown(removed)}"
        elif name in final and final[name] != old:
            yield f"changed {_flag(name)} from {_shown(old)} to {_shown(final[name])}"


def _flag(name: str) -> str:
    return "--env" if name == "environment" else f"--{name}"


def _shown(value: object) -> str:
    return " ".join(value) if isinstance(value, Mapping) else "none" if value == "" else str(value)
