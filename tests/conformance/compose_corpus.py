"""The projects of ``compose_corpus.txt``, as we read them and as Docker Compose does.

A project begins with ``=== TITLE[: VARIABLE=value... OPTION...]``, which compose.yaml follows, and then each
other file after ``--- PATH``. The title ``refused, WORDS`` says that both refuse it, we with these words.

``compose_models.jsonl`` has what Compose made of the others, for the tests that run without it. To record
them again: ``python -m tests.conformance.compose_corpus PATH-OF-DOCKER-COMPOSE``.
"""

import json
import re
import subprocess
import sys
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from synod.compose.load import File, Loaded, Source, default_files, load

RECORDED = Path(__file__).with_name("compose_models.jsonl")
REFUSED = "refused, "


@dataclass(frozen=True)
class Case:
    title: str
    words: list[str]
    files: dict[str, str]

    @property
    def variables(self) -> dict[str, str]:
        return {"HOME": "/home/user", **dict(word.split("=") for word in self.words if "=" in word)}

    def option(self, name: str) -> list[str]:
        return [self.words[index + 1] for index, word in enumerate(self.words) if word == name]

    def write(self, root: Path) -> Path:
        for name, text in self.files.items():
            (root / "shop" / name).parent.mkdir(parents=True, exist_ok=True)
            (root / "shop" / name).write_text(text)
        return root / "shop"

    def load(self, root: Path) -> Loaded:
        folder = self.write(root)
        source = Source(
            str(folder),
            self.variables,
            lambda path: Path(path).read_bytes() if Path(path).is_file() else None,
            name="".join(self.option("-p")),
            env_files=[str(folder / name) for name in self.option("--env-file")],
            profiles=self.option("--profile"),
        )
        paths = [folder / name for name in self.option("-f") or default_files(source)]
        files = [File(path.name, path.read_bytes()) for path in paths]
        return load(files, replace(source, folder=str(paths[0].parent)))

    def ours(self, root: Path) -> Any:
        model = self.load(root).model
        for resource in (*model.get("secrets", {}).values(), *model.get("configs", {}).values()):
            if "environment" in resource:
                assert resource.pop("content") == self.variables[resource["environment"]]
        return json.loads(json.dumps(model).replace(str(root), "/root"))

    def theirs(self, root: Path, compose: Path) -> Any:
        """Return Compose's model, or the text of its refusal."""
        options = [word for word in self.words if "=" not in word]
        done = subprocess.run(
            [compose, *options, "config", "--format", "json"],
            cwd=self.write(root),
            env=self.variables,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        if done.returncode:
            return done.stderr
        model = json.loads(done.stdout.replace("$$", "$").replace(str(root), "/root"))
        return {key: value for key, value in model.items() if not key.startswith("x-")}


def _case(heading: str, body: str) -> Case:
    title, *words = re.split(r": (?=-|[A-Z_]+=)", heading, maxsplit=1)
    first, *others = re.split(r"^--- (.+)\n", body, flags=re.M)
    files = dict(zip(others[::2], others[1::2], strict=True)) | ({"compose.yaml": first} if first else {})
    return Case(title, "".join(words).split(), files)


_PARTS = re.split(r"^=== (.+)\n", Path(__file__).with_suffix(".txt").read_text(), flags=re.M)
CASES = list(map(_case, _PARTS[1::2], _PARTS[2::2], strict=True))
ACCEPTED = [case for case in CASES if not case.title.startswith(REFUSED)]
INVALID = [case for case in CASES if case.title.startswith(REFUSED)]


def recorded() -> dict[str, Any]:
    return dict(map(json.loads, RECORDED.read_text().splitlines()))


if __name__ == "__main__":
    with RECORDED.open("w") as out:
        for case in ACCEPTED:
            with tempfile.TemporaryDirectory() as root:
                print(json.dumps([case.title, case.theirs(Path(root), Path(sys.argv[1]))]), file=out)
