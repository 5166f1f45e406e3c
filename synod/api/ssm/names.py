"""Parameter references: a name or an ARN, optionally with a version or a label after a colon."""

import re
from typing import Final, NamedTuple

from cluster import keys
from cluster.arn import name_in
from cluster.records.secrets import ParameterVersion, StoredParameter
from cluster.update import Table
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid
from synod.api.core.calls import Call

PARAMETERS: Final = Table(StoredParameter, keys.parameter, keys.PARAMETERS)
SECRETS: Final = "/aws/reference/secretsmanager/"
"""Below this path, GetParameter and GetParameters read secrets."""
LEVELS_MAX: Final = 15
NAME_MAX: Final = 1_011
"""Characters of a name."""
_NAME: Final = re.compile(r"/?[A-Za-z0-9_.-]+(?:/[A-Za-z0-9_.-]+)*")
_RESERVED: Final = re.compile(r"/?(aws|ssm)", re.IGNORECASE)


class Asked(NamedTuple):
    """A parameter as a call names it."""

    name: str
    """As it was written, without the selector; of an ARN, the name in it."""
    selector: str = ""
    """A version's number, or a label."""


class Found(NamedTuple):
    """A parameter in one of its versions."""

    asked: Asked
    parameter: StoredParameter
    version: ParameterVersion


def read_name(text: str) -> Asked:
    """Return the parameter that a text names. Raises ``ApiError``."""
    if path := name_in(text, "ssm", "parameter/"):
        text = keys.parameter_name(f"/{path}")
    name, _colon, selector = text.partition(":")
    if ":" in selector:
        raise invalid(
            "Invalid parameter name. Please use correct syntax for referencing a version/label "
            " <name>:<version/label>"
        )
    return Asked(name, selector)


def check_new(name: str) -> None:
    """Raise ``ApiError`` where no parameter may have this name."""
    if re.match(r"/?aws", name, re.IGNORECASE):
        raise ApiError("AccessDeniedException", f"No access to reserved parameter name: {name}.")
    if _RESERVED.match(name) or not _NAME.fullmatch(name) or len(name) > NAME_MAX:
        raise invalid(
            'Parameter name: can\'t be prefixed with "ssm" (case-insensitive). If formed as a path,'
            " it can consist of sub-paths divided by slash symbol; each sub-path can be formed as a mix of"
            " letters, numbers and the following 3 symbols .-_"
        )
    if "/" in name and not name.startswith("/"):
        raise invalid("Parameter name must be a fully qualified name.")
    if name[1:].count("/") > LEVELS_MAX:
        raise ApiError(
            "HierarchyLevelLimitExceededException", f"Depth of the tree cannot exceed {LEVELS_MAX}"
        )


def not_found(name: str) -> ApiError:
    return ApiError("ParameterNotFound", f"Parameter {name} not found.")


async def find(call: Call[Arns], asked: Asked) -> Found:
    """Return what a call names. Raises ``ApiError``."""
    return select(asked, await PARAMETERS.get(call.api.journal, asked.name))


def select(asked: Asked, parameter: StoredParameter | None) -> Found:
    """Return a parameter in the version that the selector means. Raises ``ApiError``."""
    if parameter is None:
        raise not_found(asked.name)
    if version := parameter.version(asked.selector):
        return Found(asked, parameter, version)
    name, selector = asked
    if selector.isdigit():
        why = f"version {selector} of {name}. Verify the version"
    else:
        why = f"a version of {name} that has the specified label, {selector}. Verify the parameter label"
    raise ApiError("ParameterVersionNotFound", f"Systems Manager could not find {why} and try again.")


def arn_of(call: Call[Arns], name: str) -> str:
    return call.arns.arn("ssm", f"parameter/{name.removeprefix('/')}")
