"""Fetches and reads Prometheus metrics."""

import re
import urllib.error
import urllib.request
from pathlib import Path

from prometheus_client import Metric
from prometheus_client.parser import text_string_to_metric_families

ROOT = Path(__file__).resolve().parents[2]
DEADLINE_S = 20.0


def fetch(address: str, path: str) -> tuple[int, str]:
    try:
        with urllib.request.urlopen(f"http://{address}{path}", timeout=DEADLINE_S) as reply:
            return reply.status, reply.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def families(text: str) -> dict[str, Metric]:
    return {family.name: family for family in text_string_to_metric_families(text)}


def documented(*programs: str) -> dict[str, tuple[str, set[str]]]:
    """Metric to (kind, labels), from the tables of docs/reference/options.md for these programs."""
    text = (ROOT / "docs/reference/options.md").read_text()
    tables = "".join(text.split(f"### Of {program}\n")[1].partition("\n#")[0] for program in programs)
    rows = re.findall(r"^\| `(\w+)(?:\{(.+?)\})?`(?: \((histogram)\))? \| .+ \|$", tables, re.MULTILINE)
    return {
        name: (marked or ("counter" if name.endswith("_total") else "gauge"), set(re.findall(r"\w+", labels)))
        for name, labels, marked in rows
    }


def full_name(family: Metric) -> str:
    return f"{family.name}_total" if family.type == "counter" else family.name


def value(node: dict[str, Metric], name: str, **labels: str) -> float:
    family = node[name.removesuffix("_total").removesuffix("_count")]
    (found,) = [s.value for s in family.samples if s.name == name and s.labels.items() >= labels.items()]
    return found
