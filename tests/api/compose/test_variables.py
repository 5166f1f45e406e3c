"""Every rule of Compose's reference for interpolation and for env files."""

import json
import random
from contextlib import suppress

import pytest

from synod.compose.load import File, Source, load
from synod.compose.load.variables import Interpolation
from synod.files.shape import Unfit
from tests.harness.sets import in_ci

SHELL = {"SET": "v", "EMPTY": "", "DOLLAR": "$SET"}


def read(data, **options):
    found = {}
    Interpolation().read_env_file(data, "FILE", SHELL, found, **options)
    return found


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        ("$SET ${SET}x $SET-x $SETé", "v vx v-x vé"),
        ("${SET:-d} ${EMPTY:-d} ${NO:-d}", "v d d"),
        ("${SET-d} ${EMPTY-d} ${NO-d}", "v  d"),
        ("${SET:+r} ${EMPTY:+r} ${NO:+r}", "r  "),
        ("${SET+r} ${EMPTY+r} ${NO+r}", "r r "),
        ("${SET:?e} ${SET?e} ${EMPTY?e}", "v v "),
        ("${NO:-$SET} ${NO:-${SET}} ${NO:-${EMPTY:-d}} ${SET:+<$SET>}", "v v d <v>"),
        ("${SET:-${NO:?unused}} ${NO:+$OTHER}", "v "),
        ('${NO:-{"a": {}}} } {', '{"a": {}} } {'),
        ("$$SET $${SET} $$$SET ${NO:-$$}", "$SET ${SET} $v $"),
        ("^/api$ $1 $ $(date) $", "^/api$ $1 $ $(date) $"),
        ("$DOLLAR", "$SET"),
    ],
)
def test_interpolation(template, expected):
    interpolation = Interpolation()
    assert interpolation.fill({"$SET": [template, 1]}, SHELL, "") == {"$SET": [expected, 1]}
    assert not interpolation.unset


@pytest.mark.parametrize(
    ("template", "error"),
    [
        ("${NO?say $SET}", "NO is not set: say v"),
        ("${EMPTY:?}", "EMPTY is not set$"),
        *((text, "invalid interpolation") for text in ("${}", "${ SET}", "${1}", "${SET/a/b}", "${SET")),
        ("${NO:-a", "without its }"),
        ("${NO:-" * 5_000, "nested more than"),
    ],
)
def test_invalid_interpolation(template, error):
    with pytest.raises(Unfit, match=f"^here: .*{error}"):
        Interpolation().fill(template, SHELL, "here")


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        *((f"A{rest}", "VAL") for rest in ("=VAL", '="VAL"', "='VAL'", ": VAL", " = VAL ", "=VAL # comment")),
        ("# comment\r\n\r\n  export A=VAL\r\n", "VAL"),
        ("A=VAL# not a comment", "VAL# not a comment"),
        ('A="VAL # not a comment" # comment', "VAL # not a comment"),
        ("A=", ""),
        ("A= # comment", ""),
        ("A=a=b:c", "a=b:c"),
        ("A='$SET ${SET} $$'", "$SET ${SET} $$"),
        ('A="$SET ${NO:-d} \\$SET $$SET"', "v d $SET $SET"),
        ("A=${SET}x", "vx"),
        ("A='Let\\'s go!'", "Let's go!"),
        ('A="{\\"hello\\": \\"json\\"}"', '{"hello": "json"}'),
        ('A="a\\tb\\n\\r\\\\n\\d\\\\"', "a\tb\n\r\\n\\d\\"),
        ("A='a\\tb'", "a\\tb"),
        ("A=a\\tb", "a\\tb"),
        ("A='one\n# two'\nB=1", "one\n# two"),
        ('A="one\ntwo"', "one\ntwo"),
        ("A=a\u2028b", "a\u2028b"),
        ("B=1\nA=$B\nB=2", "1"),
        ("SET=file\nA=$SET", "v"),
        ("A=1\nA=2", "2"),
    ],
)
def test_env_files(data, expected):
    assert read(data)["A"] == expected


def test_a_name_alone_is_taken_from_the_environment():
    assert read("SET\nNO\nEMPTY # comment") == {"SET": "v", "EMPTY": ""}


def test_raw_format():
    assert read('# comment\nA="$SET" # kept', raw=True) == {"A": '"$SET" # kept'}


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("A B=1", "expected NAME=value"),
        ('A="x', 'no closing "'),
        ("A='x'y", "continues"),
        ("A=${NO?}", "not set"),
    ],
)
def test_errors_name_the_line(line, error):
    with pytest.raises(Unfit, match=f"^FILE:3: .*{error}"):
        read(f"Z='1\n2'\n{line}")


def test_values_that_double_are_limited():
    with pytest.raises(Unfit, match="4 MiB"):
        read("A=xx\n" + "A=$A$A\n" * 64)


def test_precedence_in_a_project():
    files = {
        "/shop/.env": "USER=shop\nURL=db://${USER}@$SET\nSET=dotenv",
        "/shop/a.env": "A=$USER\nB=a\nC=a",
        "/shop/b.env": "B=${A}-b$NO",
        "/shop/raw.env": "R='$A'",
    }
    env_files = ["a.env", "b.env", {"path": "raw.env", "format": "raw"}, {"path": "none", "required": False}]
    own = {"C": "$URL", "SET": None, "P": "$COMPOSE_PROJECT_NAME"}
    document = {"services": {"web": {"image": "i", "env_file": env_files, "environment": own}}}
    source = Source("/shop", SHELL, {path: text.encode() for path, text in files.items()}.get)
    made = load([File("FILE", json.dumps(document).encode())], source)
    assert made.model["services"]["web"]["environment"] == {
        "A": "shop",
        "B": "shop-b",
        "C": "db://shop@v",
        "R": "'$A'",
        "SET": "v",
        "P": "shop",
    }
    assert [note for note in made.notes if "is not set" in note] == [
        "the variable NO is not set: it is empty"
    ]


@pytest.mark.parametrize("rounds", in_ci(1, [3_000, 20_000]))
def test_any_text_is_read_or_refused(rounds):
    rng = random.Random(28)
    pieces = [*"${}:-+?'\"\\#= \n\r", "${", "A", "SET", "A=", "export "]
    for _ in range(rounds):
        text = "".join(rng.choices(pieces, k=rng.randrange(12)))
        with suppress(Unfit):
            read(text)
        assert Interpolation().fill(text.replace("$", "$$"), SHELL, "") == text


@pytest.mark.parametrize("last", ["", "\n"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_an_env_file_may_have_any_line_ends(line_end: str, last: str) -> None:
    variables: dict[str, str] = {}
    Interpolation().read_env_file(line_end.join(["# note", "A=1", 'B="2"', last]), ".env", {}, variables)
    assert variables == {"A": "1", "B": "2"}
