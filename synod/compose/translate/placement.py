"""Translates ``deploy.placement``, with Swarm's meaning. PURE.

A node is an instance, and its labels are the instance's attributes. Constraints go into the task definition,
so a change of them is a release, which moves the tasks.
"""

import re
from typing import Any

from cluster.fit.demands import CPU_ARCHITECTURE, OS_TYPE
from cluster.keys import ec2_id_of
from cluster.query import QueryInvalid, compiled
from cluster.records.instances import HOST_ATTRIBUTE
from synod.compose.translate.draft import Draft
from synod.compose.translate.section import Section
from synod.files.shape import said

DISTINCT = {"type": "distinctInstance"}
_CONSTRAINT = re.compile(r"\s*([^\s=!]+)\s*(==|!=)\s*([\w.:/@+-](?:[\w .:/@+-]*[\w.:/@+-])?)\s*", re.ASCII)
_LABEL = re.compile(r"node\.labels\.([\w./-]+)", re.ASCII | re.IGNORECASE)
_ATTRIBUTES = {
    "node.hostname": HOST_ATTRIBUTE,
    "node.platform.os": OS_TYPE,
    "node.platform.arch": CPU_ARCHITECTURE,
}
_ARCHITECTURES = {"amd64": "x86_64", "aarch64": "arm64"}
_USE_A_LABEL = "use node.labels.NAME, which is an agent's --attributes NAME=VALUE"


def describe(draft: Draft) -> None:
    given = draft.deploy.part("placement")
    draft.constraints.update(_expression(given, text) for text in given.texts("constraints"))


def _expression(given: Section, text: str) -> str:
    """As in Swarm, values ignore case, and ``!=`` holds for a machine without the label."""
    if (match := _CONSTRAINT.fullmatch(text)) is None:
        raise given.refuse("constraints", f"expected KEY == VALUE or KEY != VALUE, got {said(text)}")
    key, operator, value = match[1], match[2], match[3].lower()
    if key.lower() == "node.id":
        if re.fullmatch(r"[0-9a-f]{8,31}", value):  # as tables shorten it
            expected = "expected an instance's whole id, from `synod instance list --json`"
            raise given.refuse("constraints", f"node.id: {expected}, got {said(value)}")
        # Refusals quote the expression. The first item matches nothing, and shows what the file says.
        test = f"ec2InstanceId in ['node.id={match[3]}', {ec2_id_of(match[3])}]"
    elif attribute := label[1] if (label := _LABEL.fullmatch(key)) else _ATTRIBUTES.get(key.lower()):
        value = _ARCHITECTURES.get(value, value) if attribute == CPU_ARCHITECTURE else value
        test = f"attribute:{attribute} =~ '(?i){re.sub(r'([.+])', r'[\1]', value)}'"
    else:
        raise given.refuse("constraints", f"{said(key)} is not supported: {_USE_A_LABEL}")
    expression = test if operator == "==" else f"not ({test})"
    try:
        compiled(expression)
    except QueryInvalid as error:
        raise given.refuse("constraints", f"{said(text)}: {error.why}") from None
    return expression


def of_service(draft: Draft) -> dict[str, Any]:
    """Return the parameters of CreateService that spread its tasks. A global service needs none."""
    given, parameters = draft.deploy.part("placement"), dict[str, Any]()
    spread = [f"attribute:{_spread_label(preference)}" for preference in given.parts("preferences")]
    most = given.integer("max_replicas_per_node")
    if draft.is_global:
        return {}
    if spread:
        parameters["placementStrategy"] = [{"type": "spread", "field": by} for by in (*spread, "instanceId")]
    if most == 1:
        parameters["placementConstraints"] = [DISTINCT]
    elif most:
        raise given.refuse("max_replicas_per_node", f"only 1 is supported, got {most}")
    return parameters


def _spread_label(preference: Section) -> str:
    if (label := _LABEL.fullmatch(preference.text("spread"))) is None:
        raise preference.refuse(
            "spread", f"{said(preference.text('spread'))} is not supported: {_USE_A_LABEL}"
        )
    return label[1]
