"""Merges a project's files into one document: override files, ``extends`` and ``include``. PURE."""

import posixpath
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from journal.util.text import printable
from synod.compose.load.forms import TAGS, Place, merge, untagged
from synod.compose.load.schema import FILE, RESOURCES, SERVICE
from synod.compose.load.source import File, Reading, naming
from synod.files.json_text import InputInvalid
from synod.files.read import Tagged, read
from synod.files.shape import Unfit, join, said

CHAIN_MAX = 32
"""Of files that include each other, and of services that extend each other."""


class Document(NamedTuple):
    """One YAML document, as it is written."""

    file: str
    value: Any


def documents(files: Sequence[File]) -> list[Document]:
    """Return the documents of files. Several in one file are merged, as if each were a file."""
    parsed = [Document(name, value) for name, data in files for value in read(data, name, tags=TAGS)]
    if not parsed:
        raise InputInvalid(f"{printable(files[0][0])}: it is empty")
    return parsed


class Files:
    """Of a project, or of one that it includes: they have the same directory and the same variables."""

    def __init__(
        self, reading: Reading, folder: str, variables: Mapping[str, str], including: tuple[str, ...] = ()
    ) -> None:
        self._reading = reading
        self._folder = folder
        self._variables = variables
        self._including = including
        self._extended_files: dict[str, dict[str, Any]] = {}

    def merged(self, written: Sequence[Document]) -> dict[str, Any]:
        """Return the documents as one, in long syntax, not yet finished. Raises ``InputInvalid``."""
        whole: dict[str, Any] = {}
        for file, value in written:
            with naming(file):
                self._reading.count_file("the file")
                document = self._read(value, self._folder)
                included: dict[str, Any] = {}
                for index, entry in enumerate(untagged(document.pop("include", None)) or ()):
                    included = self._with_included(included, entry, f"include[{index}]")
                if "services" in document:
                    document["services"] = self._all_extended(
                        document["services"], included.get("services", {})
                    )
                whole = untagged(_over(_over(whole, included), document))
        for service in whole.get("services", {}).values():
            if service and "build" in service:
                service["build"].setdefault("context", self._folder)
        return whole

    def _read(self, value: Any, folder: str) -> dict[str, Any]:
        value = value.value if isinstance(value, Tagged) else value
        filled = self._reading.interpolation.fill(value, self._variables, "")
        self._reading.count(untagged(filled), "the file")
        document: dict[str, Any] = FILE.read(filled, Place("", folder, self._reading))
        return document

    # -- extends ----------------------------------------------------------------------

    def _all_extended(self, services: Any, included: Mapping[str, Any]) -> Any:
        if isinstance(services, Tagged):
            return Tagged(services.tag, services.value and self._all_extended(services.value, included))
        known = _over({"services": included}, {"services": services})["services"]
        return {name: self._extended(services[name], known, (("", name),)) for name in services}

    def _extended(self, service: Any, services: Mapping[str, Any], chain: tuple[tuple[str, str], ...]) -> Any:
        """Return a service over the one that it extends. ``chain``: the files and services that led to it."""
        if isinstance(service, Tagged):
            return Tagged(service.tag, self._extended(service.value, services, chain))
        if not service or "extends" not in service:
            return service
        own = {key: value for key, value in service.items() if key != "extends"}
        if (extends := untagged(service["extends"])) is None:
            return own
        where = f"{join('services', chain[0][1])}.extends"
        if not (name := extends.get("service")):
            raise Unfit(f"{where}: service is required")
        path = extends.get("file") or chain[-1][0]
        if (path, name) in chain:
            names = " -> ".join(printable(each) for _, each in (*chain, (path, name)))
            raise Unfit(f"{where}: services extend each other in a cycle: {names}")
        if len(chain) > CHAIN_MAX:
            raise Unfit(f"{where}: more than {CHAIN_MAX} services extend each other")
        if extends.get("file"):
            services = self._services_of(path, where)
        if name not in services:
            file = self._reading.shown(path) if path else "this file"
            raise Unfit(f"{where}: there is no service {said(name)} in {file}")
        base = untagged(self._extended(services[name], services, (*chain, (path, name))))
        self._reading.count(base, where)
        return merge(SERVICE, base, own)

    def _services_of(self, path: str, where: str) -> dict[str, Any]:
        if path not in self._extended_files:
            self._reading.count_file(where)
            file = File(self._reading.shown(path), self._reading.required(path, where))
            services: dict[str, Any] = {}
            for document in documents([file]):
                with naming(file.name):
                    own = self._read(document.value, posixpath.dirname(path)).get("services")
                    services |= (own.value if isinstance(own, Tagged) else own) or {}
            self._extended_files[path] = services
        return self._extended_files[path]

    # -- include ----------------------------------------------------------------------

    def _with_included(self, whole: dict[str, Any], entry: Mapping[str, Any], where: str) -> dict[str, Any]:
        if not (paths := entry.get("path")):
            raise Unfit(f"{where}: path is required")
        reading = self._reading
        for path in paths:
            if path in self._including:
                names = " -> ".join(
                    map(reading.shown, (*self._including[self._including.index(path) :], path))
                )
                raise Unfit(f"{where}: files include each other in a cycle: {names}")
        if len(self._including) >= CHAIN_MAX:
            raise Unfit(f"{where}: more than {CHAIN_MAX} files include each other")
        written = documents([File(reading.shown(path), reading.required(path, where)) for path in paths])
        folder = entry.get("project_directory") or posixpath.dirname(paths[0])
        variables = reading.with_env_files(self._variables, entry.get("env_file", ()), folder, where)
        included = Files(reading, folder, variables, (*self._including, paths[0])).merged(written)
        for service in included.get("services", {}).values():
            environment = (service or {}).get("environment", {})
            environment.update(
                {name: variables.get(name) for name in environment if environment[name] is None}
            )
        new = {
            kind: {name: it for name, it in included[kind].items() if whole.get(kind, {}).get(name, ()) != it}
            for kind in ("services", *RESOURCES)
            if kind in included
        }
        return _over(whole, new)


def _over(earlier: dict[str, Any], later: dict[str, Any]) -> dict[str, Any]:
    merged: dict[str, Any] = FILE.merge(earlier, later)
    return merged
