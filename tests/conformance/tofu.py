"""Runs OpenTofu in one directory, with the providers from conda-forge. It downloads nothing."""

import json
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.conformance.clients import program

SOURCES = Path(__file__).parent / "terraform"
COMMAND_S_MAX = 600
PARALLELISM = 100
"""The provider mostly waits, for fixed times: let all the waits overlap."""

Json = dict[str, Any]


@dataclass(frozen=True)
class Tofu:
    directory: Path
    environment: Mapping[str, str]

    def configure(self, modules: Sequence[str] = ()) -> Tofu:
        """Write a root module that calls these directories of ``SOURCES``."""
        plugins = program("tofu", "opentofu").parents[1].glob("plugins/*/hashicorp/*/*/*")
        overrides = "".join(f'"hashicorp/{it.parents[1].name}" = "{it}"\n' for it in plugins)
        self.write("tofurc", f"provider_installation {{\ndev_overrides {{\n{overrides}}}\n}}\n")
        shutil.copy(SOURCES / "provider.tf", self.directory)
        for name in modules:
            shutil.copytree(SOURCES / name, self.directory / name, dirs_exist_ok=True)
            if 'variable "v"' not in (SOURCES / name / "main.tf").read_text():
                self.write(f"{name}/v.tf", 'variable "v" { type = number }\n')
            self.write(f"{name}.tf", f'module "{name}" {{\nsource = "./{name}"\nv = var.v\n}}\n')
        self.run("get")
        return self

    def write(self, name: str, text: str) -> None:
        (self.directory / name).write_text(text)

    def attempt(self, *words: str) -> subprocess.CompletedProcess[str]:
        own = {"HOME": str(self.directory), "TF_CLI_CONFIG_FILE": "tofurc", "CHECKPOINT_DISABLE": "1"}
        command = [program("tofu", "opentofu"), *words]
        with (self.directory / "output").open("w+") as output:  # a file, so that a slow run can be followed
            done = subprocess.run(
                command,
                cwd=self.directory,
                env={**self.environment, **own, "AWS_EC2_METADATA_DISABLED": "true"},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.PIPE,
                text=True,
                timeout=COMMAND_S_MAX,
                check=False,
            )
            output.seek(0)
            done.stdout = output.read()
        return done

    def run(self, *words: str) -> str:
        done = self.attempt(*words)
        assert done.returncode == 0, f"tofu {words[0]}: {done.stderr}"
        return done.stdout

    def apply(self, release: int, *words: str) -> None:
        self.run("apply", "-auto-approve", *options(release), *words)

    def pending(self, release: int) -> list[str]:
        """Return the lines of a plan, unless it is empty."""
        done = self.attempt("plan", "-detailed-exitcode", "-concise", *options(release))
        return (done.stdout + done.stderr).splitlines() if done.returncode else []

    def plan(self, release: int) -> list[Json]:
        """Return what the plan says about each resource."""
        self.run("plan", "-out=plan", *options(release))
        changes = json.loads(self.run("show", "-json", "plan")).get("resource_changes", [])
        return [change for change in changes if change["mode"] == "managed"]

    def state(self) -> Json:
        return json.loads((self.directory / "terraform.tfstate").read_text())


def options(release: int) -> tuple[str, ...]:
    return "-no-color", f"-parallelism={PARALLELISM}", f"-var=v={release}"


def resources(state: Json) -> Iterator[tuple[str, str, Json]]:
    """Yield the address, type and attributes of each resource."""
    for resource in state["resources"]:
        address = ".".join(resource[part] for part in ("module", "type", "name") if part in resource)
        for instance in resource["instances"] if resource["mode"] == "managed" else ():
            index = f"[{json.dumps(instance['index_key'])}]" if "index_key" in instance else ""
            yield address + index, resource["type"], instance["attributes"]
