"""Label selectors, such as ``tier==web, env in (test, prod), public``. PURE."""

import re
from collections.abc import Callable, Mapping

from synod.api.aws.errors import ApiError

CHARACTERS_MAX = 2_000

_WORD = r"(?:\\.|[^\s\\,()=!])++"
_TERM = re.compile(
    rf"\s*+(?P<name>{_WORD})\s*+"
    rf"(?:(?P<sign>==|!=)\s*+(?P<one>{_WORD})|(?P<word>in|notin)\s*+\((?P<many>(?:\\.|[^\\()])++)\))?"
    r"\s*+(?:,|\Z)"
)


def selector(text: str) -> Callable[[Mapping[str, str]], bool]:
    """Return a test of an app's labels. Each term requires its label to exist. Raises ``ApiError``."""
    terms: list[tuple[str, set[str], bool]] = []
    at = 0
    while at < len(text):
        term = _TERM.match(text, at) if len(text) <= CHARACTERS_MAX else None
        if term is None:
            example = "a==b, c!=d, e in (f, g), h notin (i), j"
            raise ApiError("BadRequest", f"label: invalid at character {at + 1}; example: {example}")
        values = {_plain(word) for word in re.findall(_WORD, term["one"] or term["many"] or "")}
        terms.append((_plain(term["name"]), values, term["sign"] == "==" or term["word"] == "in"))
        at = term.end()
    return lambda labels: all(
        name in labels and (labels[name] in values) == is_wanted for name, values, is_wanted in terms
    )


def _plain(word: str) -> str:
    return re.sub(r"\\(.)", r"\1", word)
