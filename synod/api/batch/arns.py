"""ARNs of AWS Batch: ``KIND/NAME``. Wherever one is expected, the bare name is accepted too. PURE."""

import re

from cluster.arn import name_in
from synod.api.aws.arns import Arns
from synod.api.aws.errors import invalid, shortened
from synod.api.ecs.arns import EcsArns

JOB, DEFINITION, QUEUE = "job", "job-definition", "job-queue"
POLICY, ENVIRONMENT = "scheduling-policy", "compute-environment"

_NEW_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,127}")
_NUMBERED = re.compile(r"(.*):(0|[1-9][0-9]{0,8})")


class BatchArns(Arns):
    """The ARNs of one region and account."""

    __slots__ = ()

    def of(self, kind: str, name: str) -> str:
        return self.arn("batch", f"{kind}/{name}")

    def definition(self, name: str, revision: int) -> str:
        return self.of(DEFINITION, f"{name}:{revision}")

    @property
    def ecs(self) -> EcsArns:
        return EcsArns(self.region, self.account)


def name_of(kind: str, given: str) -> str:
    """Return the name in an ARN of this kind. Any other text is returned as it is."""
    return name_in(given, "batch", f"{kind}/") or given


def numbered(kind: str, given: str) -> tuple[str, int | None]:
    """Split ``NAME:NUMBER`` or its ARN: a definition and its revision, or an array and an index."""
    name = name_of(kind, given)
    found = _NUMBERED.fullmatch(name)
    return (found[1], int(found[2])) if found else (name, None)


def check_new_name(parameter: str, name: str) -> str:
    """Return ``name``. Raises ``ApiError``."""
    if not _NEW_NAME.fullmatch(name):
        raise invalid(
            f"{parameter} {shortened(name)!r} is invalid: expected 1 to 128 letters, digits, hyphens and"
            " underscores, starting with a letter or digit."
        )
    return name


def tagged_by(arn: str) -> tuple[str, str]:
    """Return the kind and name of a resource that can have tags. Raises ``ApiError``."""
    kinds = (JOB, DEFINITION, QUEUE, ENVIRONMENT, POLICY)
    kind, _, name = (name_in(arn, "batch") or "").partition("/")
    if kind not in kinds or not name:
        raise invalid(
            f"resourceArn: expected the ARN of a {', '.join(kinds[:-1])} or {POLICY}, got {shortened(arn)}."
        )
    return kind, name
