"""ARNs for resources of any service. PURE.

No resource belongs to a region or an account: whoever asks signs for a region, and
that region is what the answer's ARNs name. Each service has a class of its own for what it names.
"""

from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True)
class Arns:
    """The ARNs of one region and account."""

    region: str
    account: str
    partition: str = "aws"

    def arn(self, service: str, resource: str) -> str:
        return f"arn:{self.partition}:{service}:{self.region}:{self.account}:{resource}"

    def principal(self, name: str = "root") -> str:
        """Return the ARN of who calls."""
        return f"arn:{self.partition}:iam::{self.account}:{name}"
