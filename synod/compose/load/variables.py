"""Docker Compose's interpolation and its env files, by the rules of its reference. PURE."""

import re
from collections import ChainMap
from collections.abc import Mapping
from typing import Any

from journal.util.text import printable
from synod.files.read import CHARACTERS_MAX, Tagged
from synod.files.shape import Unfit, join, said

NESTING_MAX = 32

_NAME = "[A-Za-z_][A-Za-z0-9_]*"
_TOKEN = re.compile(rf"\$\$|\$(?P<bare>{_NAME})|\$\{{(?:(?P<name>{_NAME})(?P<operator>\}}|:?[-?+]))?|[{{}}]")
_ASSIGNMENT = re.compile(
    r"""[ \t]*(?:export[ \t]+)?(?P<name>[^\s'"=:]+)[ \t]*(?:(?P<equals>[=:])|(?=#|$))""", re.M
)
_RAW_ASSIGNMENT = re.compile(r"[ \t]*(?:export[ \t]+)?(?P<name>[^\s'\"=]+)(?:(?P<equals>=)|[ \t]*$)", re.M)
_QUOTED = re.compile(r"""[ \t]*(?:"(?P<double>(?:[^"\\]|\\.)*+)"|'(?P<single>(?:[^'\\]|\\.)*+)')""", re.S)
_ESCAPES = {"n": "\n", "r": "\r", "t": "\t", "\\": "\\", '"': '"', "$": "$$"}


class Interpolation:
    """Of one project's files and env files. All methods raise ``Unfit``."""

    def __init__(self) -> None:
        self.unset: set[str] = set()
        """Variables that were used without a value or a default."""
        self._added = 0

    def count(self, text: str, where: str) -> str:
        """Return text that is added to the file, within a limit: a small file can repeat a large value."""
        self._added += len(text)
        if self._added > CHARACTERS_MAX:
            raise Unfit(
                f"{where}: variables and their files add more than {CHARACTERS_MAX >> 20} MiB to the file"
            )
        return text

    def fill(self, value: Any, variables: Mapping[str, str], where: str) -> Any:
        """Return a YAML value with the variables in its strings replaced. Keys are left alone."""
        if isinstance(value, dict):
            return {key: self.fill(item, variables, join(where, key)) for key, item in value.items()}
        if isinstance(value, list):
            return [self.fill(item, variables, f"{where}[{index}]") for index, item in enumerate(value)]
        if isinstance(value, Tagged):
            return Tagged(value.tag, self.fill(value.value, variables, where))
        if isinstance(value, str) and "$" in value:
            return self._expand(value, 0, variables, where, depth=0, is_used=True)[0]
        return value

    def _expand(
        self, text: str, at: int, variables: Mapping[str, str], where: str, *, depth: int, is_used: bool
    ) -> tuple[str, int]:
        """Expand up to the text's end or, if nested, up to the closing brace; return where to continue.

        A default that is not used is only parsed: its variables may be unset.
        """
        if depth > NESTING_MAX:
            raise Unfit(f"{where}: variables are nested more than {NESTING_MAX} deep")
        parts, braces = [], 0
        while token := _TOKEN.search(text, at):
            parts.append(text[at : token.start()])
            at, name, operator = token.end(), token["bare"] or token["name"], token["operator"] or "}"
            if token[0] == "${":
                raise Unfit(f"{where}: invalid interpolation in {said(text)}; write $$ for a literal $")
            if token[0] == "}" and depth and not braces:
                return "".join(parts), at
            if not name:
                braces += {"{": 1, "}": -1}.get(token[0], 0)
                parts.append(token[0][0])
                continue
            value = variables.get(name)
            is_set = bool(value) if operator.startswith(":") else value is not None
            takes_word, word = is_set is operator.endswith("+"), ""
            if operator != "}":
                word, at = self._expand(
                    text, at, variables, where, depth=depth + 1, is_used=is_used and takes_word
                )
            if not is_used:
                continue
            if takes_word and operator.endswith("?"):
                raise Unfit(f"{where}: the variable {name} is not set{': ' if word else ''}{printable(word)}")
            if operator == "}" and not is_set:
                self.unset.add(name)
            parts.append(word if takes_word else self.count(value or "", where))
        if depth:
            raise Unfit(f"{where}: {said(text)} has a ${{ without its }}")
        return "".join((*parts, text[at:])), len(text)

    def read_env_file(
        self,
        data: str,
        source: str,
        variables: Mapping[str, str],
        earlier: dict[str, str],
        *,
        raw: bool = False,
    ) -> None:
        """Add a file's variables to ``earlier``. Its values see ``variables`` first, then the earlier ones.

        A name without a value takes that of ``variables``. ``raw``: no quotes, comments or interpolation,
        and only = ends a name.
        """
        line_end = "\r\n" if "\n" in data.rstrip("\n") else "\r"
        data = data.replace("\r\n", "\n").replace(line_end, "\n") + "\n"
        scope = ChainMap(variables, earlier)  # type: ignore[arg-type]  # it is only read
        at, number = 0, 1
        while at < len(data):
            end, where = data.index("\n", at), f"{source}:{number}"
            line = data[at:end].strip()
            if line and not line.startswith("#"):
                assignment = (_RAW_ASSIGNMENT if raw else _ASSIGNMENT).match(data, at, end)
                if assignment is None:
                    got = "with no space or quote before the =" if raw else f"got {said(line)}"
                    raise Unfit(f"{where}: expected NAME=value, {got}")
                name = assignment["name"]
                if not assignment["equals"]:
                    if name in variables:
                        earlier[name] = self.count(variables[name], where)
                elif raw:
                    earlier[name] = data[assignment.end() : end]
                else:
                    template, end = _value(data, assignment.end(), f"{where}: the value of {printable(name)}")
                    earlier[name] = self.fill(template, scope, where)
            at, number = end + 1, number + data.count("\n", at, end + 1)


def _value(data: str, at: int, what: str) -> tuple[str, int]:
    """Return an env file's value as a template for interpolation, and the end of its last line."""
    quoted = _QUOTED.match(data, at)
    start = quoted.end() if quoted else at
    end = data.index("\n", start)
    rest = data[start:end]
    if quoted is None:
        if (quote := rest.lstrip()[:1]) in ("'", '"'):
            raise Unfit(f"{what} has no closing {quote}")
        return re.split(r"[ \t]#", rest, maxsplit=1)[0].strip(), end
    if rest.strip()[:1] not in ("", "#"):
        raise Unfit(f"{what} continues after its closing quote: {said(rest)}")
    if quoted["single"] is not None:
        return quoted["single"].replace("\\'", "'").replace("$", "$$"), end
    return re.sub(r"\\(.)", lambda escape: _ESCAPES.get(escape[1], escape[0]), quoted["double"]), end
