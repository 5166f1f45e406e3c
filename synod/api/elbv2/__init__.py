"""Elastic Load Balancing (ELBv2): the configuration that every ``synod balancer`` serves.

==============  ================================================================
``lookup``      ARNs and what they name, pages, and the one way to change things
``balancers``   load balancers
``listeners``   their ports and certificates
``rules``       what a listener does with which request
``planning``    which routes overlap, and what a removal leaves
``actions``     actions and conditions: checked, and shown
``groups``      target groups
``targets``     their targets, and how healthy these are
``attributes``  of balancers, listeners and groups
``tags``        of those, and of rules
``moves``       moves a route to another group once that can answer
``certifier``   obtains certificates, with the modules ``acme_*``
==============  ================================================================
"""

from synod.api.aws import errors
from synod.api.aws.arns import Arns
from synod.api.aws.parameters import handlers_in
from synod.api.core.calls import Api, Background, Service
from synod.api.elbv2 import attributes, balancers, groups, listeners, moves, rights, rules, tags, targets
lazy from synod.api.elbv2.certifier import Certifier
lazy from synod.api.elbv2.outgoing import OutgoingServices

HANDLERS = handlers_in(attributes, balancers, groups, listeners, rules, tags, targets)


def _background(api: Api) -> Background:
    return Background([Certifier(api), moves.RouteMoves(), OutgoingServices()])


SERVICE = Service(
    name="elbv2",
    version="2015-12-01",
    handlers=HANDLERS,
    arns=Arns,
    permissions=rights.PERMISSIONS,
    rights=dict.fromkeys(HANDLERS, rights.needs),
    background=_background,
    errors={
        errors.BAD_GROUP: "InvalidSecurityGroup",
        errors.BAD_SUBNET: "InvalidSubnet",
        errors.DUPLICATE_TAG: "DuplicateTagKeys",
        errors.TOO_MANY_TAGS: "TooManyTags",
    },
)
