"""Amazon Resource Names: ``arn:PARTITION:SERVICE:REGION:ACCOUNT:RESOURCE``. PURE."""

from typing import NamedTuple


class Arn(NamedTuple):
    """The parts of an ARN. Any may be empty, and the resource may contain colons."""

    partition: str
    service: str
    region: str
    account: str
    resource: str

    @classmethod
    def parse(cls, text: str) -> Arn | None:
        """Return the parts of ``text``; None if it is not an ARN."""
        parts = text.split(":", 5)
        return cls._make(parts[1:]) if len(parts) == 6 and parts[0] == "arn" else None

    def __str__(self) -> str:
        return ":".join(("arn", *self))


def unscoped(text: str) -> str:
    """Return an ARN, or the start of one, without partition, region and account: the form to compare.

    >>> unscoped("arn:aws:sqs:eu-west-1:123456789012:jobs")
    'arn::sqs:::jobs'
    """
    arn = Arn.parse(text)
    return str(arn._replace(partition="", region="", account="")) if arn else text


def name_in(text: str, service: str, prefix: str = "") -> str | None:
    """Return what follows ``prefix`` in the resource of one of ``service``'s ARNs; None for any other text.

    Partition, region and account are not compared: a cluster is the same in all of them.

    >>> name_in("arn:aws:events:us-east-1:123456789012:rule/nightly", "events", "rule/")
    'nightly'
    """
    arn = Arn.parse(text)
    if arn is None or arn.service != service or not arn.resource.startswith(prefix):
        return None
    return arn.resource[len(prefix) :] or None


def cluster_in(text: str) -> str | None:
    """Return the name in a cluster's ARN; None for any other text."""
    return name_in(text, "ecs", "cluster/")
