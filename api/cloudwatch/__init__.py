"""CloudWatch, in its JSON, query and CBOR protocols. ``cluster.measure`` has the metrics themselves.

* ``forms``: metrics and queries as the API writes them. ``rights``: who may read and write which.
* ``putting`` checks users' values, ``store`` writes and expires them, ``reading`` lists and gets.
* ``sources``: this process's reader, and its samples of the queues.
"""

from __future__ import annotations

from api.aws import errors
from api.aws.arns import Arns
from api.aws.parameters import handlers_in
from api.cloudwatch import putting, reading, rights, store
from api.cloudwatch.sources import sampler_of
from api.core.calls import Api, Background, Service

HANDLERS = handlers_in(putting, reading)


def _background(api: Api) -> Background:
    return Background([store.ExpiredBuckets(), store.ExpiredMetrics()], [sampler_of(api).run])


SERVICE = Service(
    name="cloudwatch",
    version="2010-08-01",
    handlers=HANDLERS,
    arns=Arns,
    permissions=rights.PERMISSIONS,
    rights=rights.NEEDS,
    errors={
        errors.INVALID: "InvalidParameterValue",
        errors.BAD_TOKEN: "InvalidNextToken",
        errors.SERVER: "InternalServiceError",
    },
    background=_background,
)
