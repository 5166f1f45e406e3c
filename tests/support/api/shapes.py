"""A value for any shape of a model."""

from typing import Any


def dummy(shape: Any) -> dict[str, Any]:
    """Return what a structure's required members may be."""
    return {name: _dummy(shape.members[name]) for name in shape.required_members}


def _dummy(shape: Any) -> Any:
    match shape.type_name:
        case "structure":
            return dummy(shape)
        case "list":
            return [_dummy(shape.member)] * shape.metadata.get("min", 0)
        case "map":
            return {}
        case "boolean":
            return True
        case "string":
            allowed = shape.metadata.get("enum")
            return allowed[0] if allowed else "a" * shape.metadata.get("min", 1)
    return shape.metadata.get("min", 1)
