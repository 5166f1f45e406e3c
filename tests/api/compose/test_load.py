"""Reading Compose files: the corpus beside what Compose made of it, limits, and whatever else is written."""

import copy
import json
import random
import re
from contextlib import suppress

import pytest
import yaml

from synod.compose.builds import builds_of
from synod.compose.load import File, Source, default_files, load
from synod.files.json_text import InputInvalid
from synod.files.shape import Unfit
from tests.conformance.compose_corpus import ACCEPTED, INVALID, REFUSED, recorded
from tests.harness.sets import in_ci

RECORDED = recorded()


def loaded(text, variables=None, **others):
    """``others``: the files beside it, by their names."""
    files = {f"/shop/{name}": data.encode() for name, data in others.items()}
    return load([File("compose.yaml", text.encode())], Source("/shop", variables or {}, files.get))


@pytest.mark.parametrize("case", ACCEPTED, ids=lambda case: case.title)
def test_the_model_is_the_one_that_compose_made(case, tmp_path):
    assert case.ours(tmp_path) == RECORDED[case.title]


@pytest.mark.parametrize("case", INVALID, ids=lambda case: case.title)
def test_a_refusal_says_what_is_wrong(case, tmp_path):
    with pytest.raises(InputInvalid, match=re.escape(case.title.removeprefix(REFUSED))):
        case.load(tmp_path)


# Of the two that are left out, one has $ in a key, and one depends on a service that it lacks.
@pytest.mark.parametrize("title", sorted(RECORDED.keys() - {"interpolation", "profiles, none active"}))
def test_what_compose_config_prints_is_read_as_itself(title):
    model = copy.deepcopy(RECORDED[title])
    for service in model["services"].values():
        service.pop("label_file", None)
    profiles = {"COMPOSE_PROFILES": "a,b"}
    again = loaded(json.dumps(model).replace("$", "$$"), profiles).model
    assert again == model


def test_notes_name_what_may_surprise():
    text = """services:
      web: {image: i$NO, command: a | b, environment: {V: 1.10, W: 1.5}, volumes: ["./a:/a:r0"]}
      debug: {image: i, profiles: [debug]}"""
    result = loaded(text)
    assert result.inactive == ("debug",)
    assert [note.partition(": ")[0] for note in result.notes] == [
        "the variable NO is not set",
        "services.debug is skipped",
        "services.web.command",
        "services.web.environment.V",
        "services.web.volumes[0]",
    ]


def test_a_volume_may_have_one_letter_and_a_date_stays_as_written():
    web = loaded(
        "services: {web: {image: i, volumes: ['v:/v'], environment: {D: 2020-01-01}}}\nvolumes: {v: }"
    )
    assert web.model["services"]["web"]["volumes"][0]["source"] == "v"
    assert web.model["services"]["web"]["environment"] == {"D": "2020-01-01"}


def test_files_from_windows():
    text, env = "services:\n  web:\n    image: $I\n    command: |\n      a b\n", "I=i\n"
    data, dotenv = (each.replace("\n", "\r\n").encode("utf-8-sig") for each in (text, env))
    model = load([File("f", data)], Source("/shop", {}, {"/shop/.env": dotenv}.get)).model
    assert model == loaded(text, **{".env": env}).model


@pytest.mark.parametrize(
    ("keys", "error"),
    [
        ("env_file: /etc/passwd", "cannot refer to other files"),
        ("extends: {file: /a.yaml, service: a}", "cannot refer to other files"),
        ("volumes: ['./a:/a']", "no directory for the relative path './a'"),
        ("volumes: ['~/a:/a']", "needs the variable HOME"),
    ],
)
def test_a_pasted_file_has_no_surroundings(keys, error):
    with pytest.raises(InputInvalid, match=error):
        load([File("pasted", f"services: {{web: {{image: i, {keys}}}}}".encode())], Source(name="shop"))


def test_no_default_file():
    with pytest.raises(InputInvalid, match=r"no compose\.yaml or docker-compose\.yml in /a/b or its parents"):
        default_files(Source("/a/b", {}, lambda _path: None))


def services(**each):
    return json.dumps({"services": each})


BOMBS = {
    "200 Compose files": (
        "include: [f0]",
        {f"f{n}": f"include: [f{n + 1}, f{n + 1}]" for n in range(30)} | {"f30": "{}"},
    ),
    "32 files include": ("include: [f0]", {f"f{n}": f"include: [f{n + 1}]" for n in range(99)}),
    "32 services extend": (services(**{f"s{n}": {"extends": f"s{n + 1}"} for n in range(2000)}), {}),
    "more than 200000 values": (
        services(base={"dns": ["a"] * 10_000}, **{f"s{n}": {"extends": "base"} for n in range(1000)}),
        {},
    ),
    "more than 8 MiB": (
        services(base={"image": "i" * 500_000}, **{f"s{n}": {"extends": "base"} for n in range(99)}),
        {},
    ),
    "ports[\\d+]: the project expands": (services(web={"ports": ["1-1000"] * 10_000}), {}),
    "1000 ports at most": (services(web={"ports": ["1-65535"]}), {}),
    "their files add more than 4 MiB": (
        services(**{f"s{n}": {"image": "i", "env_file": "env"} for n in range(99)}),
        {"env": "A=" + "a" * 500_000},
    ),
    "environment: variables and their files add": (
        services(**{f"s{n}": {"image": "i", "environment": ["A"]} for n in range(99)}),
        {".env": "A=" + "a" * 500_000},
    ),
}


@pytest.mark.parametrize("error", BOMBS)
def test_a_small_project_cannot_stand_for_a_huge_one(error):
    text, others = BOMBS[error]
    with pytest.raises(InputInvalid, match=error.replace("[", r"\[").replace("]", r"\]")):
        loaded(text, **others)


class Tag:
    def __init__(self, tag, value):
        self.tag, self.value = tag, value


class Dumper(yaml.CSafeDumper):
    def tagged(self, tagged):
        node = self.represent_data(copy.deepcopy(tagged.value))
        node.tag = tagged.tag
        return node


Dumper.add_representer(Tag, Dumper.tagged)
ODD = [
    None,
    True,
    -1,
    1.5,
    "",
    "a",
    "~",
    "\0",
    "$",
    ":",
    "9" * 5000,
    "²",
    "1e99",
    "service:",
    [],
    [None],
    [[]],
]
ODD += [[{}], {}, {"": None}, {"a": {}}, {"a": [1]}, {"service": "web"}, "web"]


def mutated(rng, value):
    """Return a copy in which one value is odd, gone or tagged."""
    if isinstance(value, dict | list) and value and rng.random() < 0.85:
        value = copy.copy(value)
        key = rng.choice(list(value) if isinstance(value, dict) else range(len(value)))
        if rng.random() < 0.05:
            del value[key]
        else:
            value[key] = mutated(rng, value[key])
        return value
    odd = rng.choice(ODD)
    return rng.choice([odd, odd, Tag("!reset", value), Tag("!override", value), Tag("!override", odd)])


def fuzz(seed, rounds):
    rng, seeds = random.Random(seed), []
    for case in ACCEPTED:
        with suppress(yaml.YAMLError, KeyError):
            files = {f"/shop/{name}": text.encode() for name, text in case.files.items()}
            seeds.append(
                (yaml.safe_load(case.files["compose.yaml"]), Source("/shop", case.variables, files.get))
            )
    for _ in range(rounds):
        document, source = rng.choice(seeds)
        written = [
            mutated(rng, document) if rng.random() < 0.7 else document for _ in range(rng.randint(1, 2))
        ]
        files = [File("f", yaml.dump(each, Dumper=Dumper).encode()) for each in written]
        with suppress(InputInvalid):
            model = load(files, source).model
            assert json.loads(json.dumps(model)) == model
            with suppress(Unfit):
                builds_of(model)


@pytest.mark.slow
@pytest.mark.parametrize("rounds", in_ci(1, [300, 1500]))
def test_any_file_is_read_or_refused(rounds):
    fuzz(31, rounds)
