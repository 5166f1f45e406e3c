"""The secrets and configs that a service is granted. PURE.

A definition has a config's content, but only refers to a secret: the values travel beside it.
"""

import base64
import posixpath
import stat
from collections.abc import Callable, Iterator
from dataclasses import field, replace
from typing import NamedTuple

from cluster.deployments.exposed_secrets import SECRETS_FOLDER
from cluster.records.container_options import File
from cluster.secrets.versions import VALUE_BYTES_MAX
from journal.util.lazy import dataclass
from synod.compose.project import OWN_SECRET
from synod.compose.translate.draft import Draft
from synod.compose.translate.section import Section

_FOLDERS = {"secrets": SECRETS_FOLDER, "configs": "/"}
_STORE_IT = "store it with `synod secret put` and use `external: true`, or mount it under volumes"


@dataclass(frozen=True, slots=True)
class SecretFile:
    data: bytes = field(repr=False)
    mode: int = 0o444
    uid: int = 0
    gid: int = 0


ReadSecret = Callable[[str], SecretFile]
"""Returns the file at a path. Raises ``ValueError`` with the reason why it cannot."""


def no_files(_path: str) -> SecretFile:
    raise ValueError("no files can be read here")


class Bind(NamedTuple):
    """A host path to mount read-only."""

    path: str
    target: str
    grant: Section


class Grants:
    """Those of one project. ``secrets``: see ``ProjectSpec``."""

    def __init__(self, model: Section, read_secret: ReadSecret) -> None:
        self._model, self._read_secret = model, read_secret
        self._files: dict[str, SecretFile] = {}
        self.secrets: dict[str, str] = {}

    def give(self, draft: Draft) -> Iterator[Bind]:
        """Add a service's secrets and configs to its options, and yield those that are host paths instead."""
        for kind, folder in _FOLDERS.items():
            for grant in draft.given.parts(kind):
                name = grant.text("source")
                source = self._model.entry(kind, name, grant)
                target = posixpath.normpath(posixpath.join(folder, grant.text("target") or name))
                asked = {"uid": grant.integer("uid"), "gid": grant.integer("gid"), "mode": grant.mode("mode")}
                access = {key: value for key, value in asked.items() if value is not None}
                path, is_external = source.text("file"), source.flag("external")
                source.get("environment"), source.get("content")
                if path and not is_external and (kind == "configs" or draft.is_process):
                    if access:
                        grant.note("", "uid, gid and mode are ignored, as in Compose: the file keeps its own")
                    yield Bind(path, target, grant)
                    continue
                if is_external:
                    file = File(path=target, content=source.text("name") or name)
                elif path:
                    file = self._from_file(name, source, target)
                elif kind == "secrets":
                    value = _content(source).encode(errors="surrogateescape")
                    file = File(path=target, content=self._own(name, source, value))
                else:
                    file = File(path=target, content=_content(source))
                file = replace(file, uid=access.get("uid", file.uid), gid=access.get("gid", file.gid))
                file = replace(file, mode=access.get("mode", file.mode))
                _add(draft, grant, file, is_secret=kind == "secrets" or bool(is_external))

    def _from_file(self, name: str, source: Section, target: str) -> File:
        """As in Compose, a private file keeps its mode and owner. Others get fixed ones."""
        if name not in self._files:
            try:
                self._files[name] = self._read_secret(source.text("file"))
            except ValueError as error:
                raise source.refuse("file", f"{error}; {_STORE_IT}") from None
        original = self._files[name]
        file = File(path=target, content=self._own(name, source, original.data), is_mounted=True)
        if original.mode & stat.S_IROTH:
            return replace(file, mode=original.mode & 0o111 | 0o444)
        return replace(file, mode=original.mode, uid=original.uid, gid=original.gid)

    def _own(self, name: str, source: Section, value: bytes) -> str:
        """Keep the value of one of the project's secrets, and return the reference to it."""
        if len(value) > VALUE_BYTES_MAX:
            raise source.refuse(
                "", f"a secret has at most {VALUE_BYTES_MAX >> 10} KiB; mount it under volumes"
            )
        self.secrets[name] = base64.b64encode(value).decode()
        return OWN_SECRET + name


def _content(source: Section) -> str:
    if source.get("content") is None:
        source.account()
        variable = source.text("environment")
        raise source.refuse("", f"the variable {variable} is not set" if variable else "it is empty")
    return source.text("content")


def _add(draft: Draft, grant: Section, file: File, *, is_secret: bool) -> None:
    if draft.given.flag("read_only") and not file.is_mounted:
        raise grant.refuse("", "only a file can be given to a service that is read_only")
    if problem := file.problem():
        raise grant.refuse("", problem)
    if is_secret:
        draft.set_option(grant, "", secret_files=(*draft.options.secret_files, file))
    else:
        draft.set_option(grant, "", files=(*draft.options.files, file))
