"""Released import paths whose modules have moved. An old path gives the same module object as the new one.

The table is here because every package may import ``journal``; it holds only names. Type checkers do not run
import hooks, so ``setup.py`` installs a stub for each old path.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType

_MOVED_INTO = {
    "api.core": "calls live queues settings",
    "api.ecs": "present_services",
    "cluster.access": "admission policy revoked roles upgrades",
    "cluster.autoscaling": "alarms composites scaling",
    "cluster.batch": "jobs sharing submission",
    "cluster.containers": "confinement docker_options images runtimes sandbox",
    "cluster.deployments": "fallback outcomes projects revisions rollback service_warnings",
    "cluster.fit": "demands feasible strategies",
    "cluster.network": "aliases group_rules memberships names reach targets",
    "cluster.pools": "fargate growth new_machines providers provisioning",
    "cluster.records": "transitions",
    "cluster.reports": "invalid metrics sql",
    "cluster.secrets": "task_keys",
    "cluster.status": "health lifecycle processes progress",
    "cluster.storage": "handover image_volumes log_homes mesos_paths volumes",
    "cluster.syntax": "dns_names index_sets networks",
    "journal.client": "replica",
    "journal.storage": "checksum",
}
"""By package, the modules that were released directly under its top-level package."""

NEW_PATHS = {
    f"{package.partition('.')[0]}.{module}": f"{package}.{module}"
    for package, modules in _MOVED_INTO.items()
    for module in modules.split()
} | {"synod.admin.volume_rows": "cluster.status.volume_rows"}
"""By old path."""


class _OldPaths:
    """A finder and a loader, without ``importlib.abc``, which is slow to import."""

    def find_spec(self, name: str, path: object, target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in NEW_PATHS else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create a placeholder: it would overwrite the ``__spec__`` of the real module."""
        import_module(NEW_PATHS[spec.name])  # before other threads can see the placeholder

    def exec_module(self, placeholder: ModuleType) -> None:
        sys.modules[placeholder.__name__] = sys.modules[NEW_PATHS[placeholder.__name__]]

    def get_code(self, name: str) -> CodeType:
        """For ``python -m``."""
        return compile(f"import runpy; runpy.run_module({NEW_PATHS[name]!r}, None, __name__)", name, "exec")


sys.meta_path.append(_OldPaths())  # last, so that it is asked only for what no file has
