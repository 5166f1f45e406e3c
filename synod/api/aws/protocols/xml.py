"""XML serialization and parsing by shape, for the query, ec2 and rest-xml protocols. PURE.

Written as text and not by ElementTree, which lets through characters that XML cannot have, and lets readers
take a carriage return for a line feed.
"""

import re
from collections.abc import Mapping
from typing import Any
from xml.etree import ElementTree
from xml.sax.saxutils import escape

from synod.api.aws.errors import ApiError, malformed
from synod.api.aws.protocols import scalars

HEAD = '<?xml version="1.0" encoding="UTF-8"?>\n'
CONTENT_TYPE = "text/xml"

IMPOSSIBLE = re.compile("[^\t\n\r\u0020-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")


def text(said: str) -> str:
    """Return text as XML; what XML cannot have is shown as U+FFFD."""
    return escape(IMPOSSIBLE.sub("\ufffd", said), {"\r": "&#13;", '"': "&quot;"})


def element(name: str, inside: str, attributes: str = "") -> str:
    return f"<{name}{attributes}>{inside}</{name}>"


def namespace(uri: str) -> str:
    return f' xmlns="{text(uri)}"' if uri else ""


def document(root: str) -> bytes:
    return (HEAD + root).encode()


# -- written ----------------------------------------------------------------------------


def write(shape: Any, value: Any, name: str, more: str = "") -> str:
    """Return a value as an element of that name, or, of a flattened list or map, several.

    ``more``: attributes of a structure.
    """
    is_flat = shape.serialization.get("flattened")
    match shape.type_name:
        case "structure":
            inside, attributes = members(shape, value)
            return element(name, inside, more or _namespace_of(shape) + attributes)
        case "list":
            inner = name if is_flat else name_of(shape.member, "member")
            items = "".join(write(shape.member, item, inner) for item in value)
            return items if is_flat else element(name, items)
        case "map":
            entries = "".join(
                element(
                    name if is_flat else "entry",
                    write(shape.key, key, name_of(shape.key, "key"))
                    + write(shape.value, item, name_of(shape.value, "value")),
                )
                for key, item in value.items()
            )
            return entries if is_flat else element(name, entries)
    return element(name, text(scalars.write(shape, value)))


def members(shape: Any, value: Mapping[str, Any]) -> tuple[str, str]:
    """Return what is inside a structure's element, and its attributes."""
    inside, attributes = [], []
    for key, item in value.items():
        member = shape.members[key]
        if member.serialization.get("xmlAttribute"):
            attributes.append(f' {name_of(member, key)}="{text(scalars.write(member, item))}"')
        elif "location" not in member.serialization:
            inside.append(write(member, item, member_name(member, key)))
    return "".join(inside), "".join(attributes)


def _namespace_of(shape: Any) -> str:
    given = shape.serialization.get("xmlNamespace")
    if not given:
        return ""
    uri, prefix = (given, "") if isinstance(given, str) else (given["uri"], given.get("prefix", ""))
    return f' xmlns{":" if prefix else ""}{prefix}="{text(uri)}"'


def name_of(shape: Any, name: str) -> str:
    """Return how something is called on the wire; ``name`` where nothing else is said."""
    return str(shape.serialization.get("name", name))


def member_name(shape: Any, name: str) -> str:
    """Return how a structure's member is called; of a flattened list, that is what its items are called."""
    if shape.type_name == "list" and shape.serialization.get("flattened"):
        return name_of(shape.member, name_of(shape, name))
    return name_of(shape, name)


def failure(error: ApiError, shape: Any) -> str:
    """Return the element ``Error``."""
    fields = members(shape, error.fields)[0] if shape is not None and error.fields else ""
    kind = "Receiver" if error.status >= 500 else "Sender"
    code, message = element("Code", text(error.code)), element("Message", text(error.message))
    return element("Error", element("Type", kind) + code + message + fields)


# -- read -------------------------------------------------------------------------------


class _Builder(ElementTree.TreeBuilder):
    def doctype(self, name: str, pubid: str | None, system: str | None) -> None:
        raise malformed("The body must not have a document type declaration.")


def parse(body: bytes) -> ElementTree.Element:
    """Return the root of a body. Raises ``ApiError``."""
    try:
        return ElementTree.fromstring(body, ElementTree.XMLParser(target=_Builder()))
    except (ElementTree.ParseError, ValueError, LookupError) as error:
        raise malformed(f"The body is not valid XML: {str(error)[:200]}") from None


def read(shape: Any, node: ElementTree.Element) -> Any:
    """Return what a handler gets for an element."""
    match shape.type_name:
        case "structure":
            return _structure(shape, node)
        case "list":
            return [read(shape.member, item) for item in node]
        case "map":
            return _entries(shape, list(node))
    return scalars.read(shape, node.text or "") if not len(node) else {_tag(node[0]): ""}


def _structure(shape: Any, node: ElementTree.Element) -> dict[str, Any]:
    known = {member_name(member, name): (name, member) for name, member in shape.members.items()}
    children: dict[str, list[ElementTree.Element]] = {}
    for child in node:
        children.setdefault(_tag(child), []).append(child)
    found: dict[str, Any] = {}
    for tag, items in children.items():
        name, member = known.get(tag, (tag, None))
        if member is None:
            found[name] = ""
        elif member.serialization.get("flattened"):
            is_list = member.type_name == "list"
            found[name] = (
                [read(member.member, item) for item in items] if is_list else _entries(member, items)
            )
        elif len(items) > 1:
            raise malformed(f"The element {tag} occurs twice.")
        else:
            found[name] = read(member, items[0])
    attributes = {key.rpartition("}")[2]: value for key, value in node.attrib.items()}
    for name, member in shape.members.items():
        tag = name_of(member, name).rpartition(":")[2]
        if member.serialization.get("xmlAttribute") and tag in attributes:
            found[name] = scalars.read(member, attributes[tag])
    return found


def _entries(shape: Any, entries: list[ElementTree.Element]) -> dict[str, Any]:
    key_name, value_name = name_of(shape.key, "key"), name_of(shape.value, "value")
    found = {}
    for entry in entries:
        parts = {_tag(part): part for part in entry}
        if set(parts) != {key_name, value_name}:
            raise malformed(f"A map entry must have {key_name} and {value_name}.")
        found[parts[key_name].text or ""] = read(shape.value, parts[value_name])
    return found


def _tag(node: ElementTree.Element) -> str:
    return str(node.tag).rpartition("}")[2]
