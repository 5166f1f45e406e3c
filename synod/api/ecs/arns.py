"""ECS ARNs: formatted at the API boundary, and parsed in every form that ECS accepts. PURE.

======================  ======================================  ===============================
what                    made                                    read as well
======================  ======================================  ===============================
cluster                 ``cluster/NAME``                        ``NAME``
container instance      ``container-instance/CLUSTER/ID``       ``container-instance/ID``, ``ID``
task                    ``task/CLUSTER/ID``                     ``task/ID``, ``ID``
service                 ``service/CLUSTER/NAME``                ``service/NAME``, ``NAME``
task definition         ``task-definition/FAMILY:REVISION``     ``task-definition/FAMILY``,
                                                                ``FAMILY:REVISION``, ``FAMILY``
======================  ======================================  ===============================
"""

import re
from typing import NamedTuple

from cluster.arn import Arn
from synod.api.aws.arns import Arns
from synod.api.aws.errors import shortened
from synod.api.ecs.errors import invalid

DEFAULT_CLUSTER = "default"

_NAME = re.compile(r"[A-Za-z0-9_-]{1,255}")
_DEFINITION = re.compile(r"[A-Za-z0-9_-]{1,255}(:[0-9]{1,10})?")


class Named(NamedTuple):
    """A resource that a caller named. ``cluster`` is empty where the form does not name it."""

    kind: str
    cluster: str
    id: str


class EcsArns(Arns):
    """The ARNs of one region and account."""

    __slots__ = ()

    # -- made -----------------------------------------------------------------------

    def of(self, resource: str) -> str:
        """Return the ARN of a resource, such as ``cluster/default``."""
        return self.arn("ecs", resource)

    def cluster(self, name: str) -> str:
        return self.of(f"cluster/{name}")

    def instance(self, cluster: str, instance: str) -> str:
        return self.of(f"container-instance/{cluster}/{instance}")

    def task(self, cluster: str, task: str) -> str:
        return self.of(f"task/{cluster}/{task}")

    def container(self, cluster: str, task: str, container: str) -> str:
        return self.of(f"container/{cluster}/{task}/{container}")

    def service(self, cluster: str, name: str) -> str:
        return self.of(f"service/{cluster}/{name}")

    def provider(self, name: str) -> str:
        return self.of(f"capacity-provider/{name}")

    def definition(self, name: str) -> str:
        return self.of(f"task-definition/{name}")

    # -- read -----------------------------------------------------------------------

    def read_cluster(self, given: str | None) -> str:
        """Return the name of the cluster that was named; none is ``default``. Raises ``ApiError``."""
        if given is None or given == "":
            return DEFAULT_CLUSTER
        named = self._read(given, "cluster")
        return named.id

    def read_instance(self, given: str, cluster: str) -> str | None:
        """Return the id; None where the ARN names another cluster. Raises ``ApiError``."""
        return self._within(given, "container-instance", cluster)

    def read_task(self, given: str, cluster: str) -> str | None:
        return self._within(given, "task", cluster)

    def read_service(self, given: str, cluster: str) -> str | None:
        return self._within(given, "service", cluster)

    def read_provider(self, given: str) -> str:
        return self._read(given, "capacity-provider").id

    def read_definition(self, given: str) -> str:
        """Return ``family`` or ``family:revision``. Raises ``ApiError``."""
        rest = self._resource(given, "task-definition") if given.startswith("arn:") else given
        if not _DEFINITION.fullmatch(rest):
            raise invalid(f"Invalid task definition {shortened(given)}: expected family or family:revision.")
        return rest

    def read_any(self, given: str) -> Named:
        """Return the resource behind any ARN, as TagResource takes it. Raises ``ApiError``."""
        kind, slash, _ = self.resource_of(given).partition("/")
        if not slash or kind not in _KINDS:
            raise invalid(
                f"Invalid resource ARN {shortened(given)}: expected one of {', '.join(sorted(_KINDS))}."
            )
        if kind == "task-definition":
            return Named(kind, "", self.read_definition(given))
        return self._read(given, kind)

    def _within(self, given: str, kind: str, cluster: str) -> str | None:
        named = self._read(given, kind)
        return named.id if named.cluster in ("", cluster) else None

    def _read(self, given: str, kind: str) -> Named:
        rest = self._resource(given, kind) if given.startswith("arn:") else given
        parts = rest.split("/")
        if not all(_NAME.fullmatch(part) for part in parts) or len(parts) > (1 if kind in _ALONE else 2):
            raise invalid(f"Invalid {kind} identifier {shortened(given)}.")
        if len(parts) == 2 and not given.startswith("arn:"):
            raise invalid(f"Invalid {kind} identifier {shortened(given)}: expected a name or an ARN.")
        return Named(kind, parts[0] if len(parts) == 2 else "", parts[-1])

    def _resource(self, given: str, kind: str) -> str:
        found, _, rest = self.resource_of(given).partition("/")
        if found != kind:
            raise invalid(f"Invalid identifier {shortened(given)}: expected the ARN of a {kind}.")
        return rest

    def resource_of(self, given: str) -> str:
        """Return what an ARN has after the account, such as ``task/default/1``. Raises ``ApiError``."""
        arn = Arn.parse(given)
        if arn is None or arn.service != "ecs":
            raise invalid(f"Invalid identifier {shortened(given)}: expected an ECS ARN.")
        if arn.account != self.account:
            account = shortened(arn.account) or "no account"
            raise invalid(f"Identifier is for {account}. Your accountId is {self.account}.")
        return arn.resource


_ALONE = ("cluster", "capacity-provider")
"""Kinds that are in no cluster."""
_KINDS = {
    "cluster",
    "container-instance",
    "task",
    "service",
    "task-definition",
    "capacity-provider",
    "task-set",
}
