"""AWS wire protocols: the serialization of a call's parameters, response and errors. PURE.

Whatever the protocol, a handler gets and returns the same values: times are seconds since the epoch, blobs
are bytes, and names are the model's. What a parameter should be and is not is left as it came, for
``synod.api.aws.shapes.check`` to refuse at its place.
"""

from synod.api.aws.protocols.base import Protocol
from synod.api.aws.protocols.cbor import Cbor
from synod.api.aws.protocols.json import Json
from synod.api.aws.protocols.query import Ec2, Query
from synod.api.aws.protocols.rest import RestJson, RestXml, S3Xml

JSON, QUERY, EC2, REST_JSON, REST_XML, CBOR = Json(), Query(), Ec2(), RestJson(), RestXml(), Cbor()
S3 = S3Xml()

__all__ = ["CBOR", "EC2", "JSON", "QUERY", "REST_JSON", "REST_XML", "S3", "Protocol"]
