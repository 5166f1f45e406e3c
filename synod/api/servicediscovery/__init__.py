"""Cloud Map: namespaces, the services in them, and their instances. Agents serve them by DNS.

==============  ==========================================================
``common``      lookups, filters, operations and tags
``namespaces``  private DNS and HTTP namespaces
``registries``  Cloud Map's services
``endpoints``   its instances: registered by hand, or tasks of ECS services
``rights``      what each operation needs
==============  ==========================================================
"""

from synod.api.aws import errors
from synod.api.aws.arns import Arns
from synod.api.aws.parameters import handlers_in
from synod.api.core.calls import Service
from synod.api.servicediscovery import common, endpoints, namespaces, registries, rights

HANDLERS = handlers_in(namespaces, registries, endpoints, common)

SERVICE = Service(
    name="servicediscovery",
    version="2017-03-14",
    handlers=HANDLERS,
    arns=Arns,
    permissions=rights.PERMISSIONS,
    rights=dict.fromkeys(HANDLERS, rights.needs),
    errors={errors.INVALID: "InvalidInput", errors.TOO_MANY_TAGS: "TooManyTagsException"},
)
