"""Adds the query protocol's names, which botocore's model of SQS lacks. PURE.

SQS spoke the query protocol until 2023, and older SDKs still do. Today's model is for JSON only, so the names
that the query protocol has for items of lists and maps, and for errors, are here.
"""

from collections.abc import Mapping
from copy import deepcopy
from typing import Any

_PREFIXED = (
    *("BatchEntryIdsNotDistinct", "BatchRequestTooLong", "EmptyBatchRequest", "InvalidBatchEntryId"),
    *("MessageNotInflight", "TooManyEntriesInBatchRequest", "UnsupportedOperation"),
)
QUERY_CODES: Mapping[str, str] = {
    "QueueDoesNotExist": "AWS.SimpleQueueService.NonExistentQueue",
    "QueueNameExists": "QueueAlreadyExists",
    **{code: f"AWS.SimpleQueueService.{code}" for code in _PREFIXED},
}

_ITEMS = {"MessageSystemAttributeList": "MessageSystemAttributeName"}
_MAPS = {
    "MessageBodyAttributeMap": ("MessageAttribute", "Name"),
    "MessageBodySystemAttributeMap": ("MessageSystemAttribute", "Name"),
    "MessageSystemAttributeMap": ("Attribute", "Name"),
    "QueueAttributeMap": ("Attribute", "Name"),
    "TagMap": ("Tag", "Key"),
}
"""What an entry is called, and its key."""


def in_both_protocols(model: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the model for JSON, and for the query protocol."""
    json = deepcopy(dict(model))
    # ReceiveMessage takes names of a message's attributes where the model has those of a queue's.
    del json["shapes"]["QueueAttributeName"]["enum"]
    query = deepcopy(json)
    query["metadata"] |= {
        "protocols": ["query"],
        "xmlNamespace": "http://queue.amazonaws.com/doc/2012-11-05/",
    }
    query["metadata"]["protocol"] = "query"
    for name, operation in query["operations"].items():
        if "output" in operation:
            operation["output"]["resultWrapper"] = f"{name}Result"
    for name, shape in query["shapes"].items():
        if shape["type"] == "list":
            shape["member"]["locationName"] = _ITEMS.get(name, name.removesuffix("List"))
        elif name in _MAPS:
            shape["locationName"], shape["key"]["locationName"] = _MAPS[name]
            shape["value"]["locationName"] = "Value"
    return json, query


def with_queue(form: dict[str, str], path: str, input_shape: Any) -> dict[str, str]:
    """Return a query request's parameters with ``QueueUrl``, where it was sent to that URL instead."""
    return {"QueueUrl": path, **form} if path != "/" and "QueueUrl" in input_shape.members else form
