"""CloudWatch, in its JSON, query and CBOR protocols. ``cluster.measure`` has the metrics themselves.

* ``forms``: metrics and queries as the API writes them. ``rights``: who may read and write which.
* ``putting`` checks users' values, ``store`` writes and expires them, ``reading`` lists and gets.
* ``sources``: this process's reader, and its samples of the queues.
* ``alarms`` and ``alarm_history``: the calls on alarms, with ``alarm_forms`` and ``alarm_rights``.
* ``alarm_rules`` decides an alarm's state; ``alarm_controller`` reads its metrics and writes the changes.
* ``composite_controller`` writes those of composite alarms.
* ``health_alarms`` raises the built-in alarms.
"""

from functools import partial

from synod.api.aws import errors
from synod.api.aws.arns import Arns
from synod.api.aws.parameters import handlers_in
from synod.api.cloudwatch import alarm_history, alarm_rights, alarms, putting, reading, rights, store
from synod.api.cloudwatch.alarm_controller import AlarmController
from synod.api.cloudwatch.composite_controller import CompositeController
from synod.api.cloudwatch.health_alarms import HealthAlarms
from synod.api.cloudwatch.sources import reader_of, sampler_of
from synod.api.core.calls import Api, Background, Service

HANDLERS = handlers_in(alarm_history, alarms, putting, reading)


def _background(api: Api) -> Background:
    controllers = [store.ExpiredBuckets(), store.ExpiredMetrics(), AlarmController(partial(reader_of, api))]
    return Background([*controllers, CompositeController(), HealthAlarms()], [sampler_of(api).run])


SERVICE = Service(
    name="cloudwatch",
    version="2010-08-01",
    handlers=HANDLERS,
    arns=Arns,
    permissions=rights.PERMISSIONS,
    rights={**rights.NEEDS, **alarm_rights.NEEDS},
    errors={
        errors.INVALID: "InvalidParameterValue",
        errors.BAD_TOKEN: "InvalidNextToken",
        errors.SERVER: "InternalServiceError",
    },
    background=_background,
)
