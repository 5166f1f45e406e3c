"""AWS Batch, as a translation to Synod's jobs. It has no scheduler, retry rule or fairness of its own.

===============  ==========================================================================
``definitions``  job definitions; ``containers``: their container in ECS's terms; ``sweep``
``queues``       job queues; ``environments``: where their jobs run; ``policies``: scheduling policies
``submit``       from SubmitJob to a ``Job`` of one step; ``choice``: in which environment
``as_target``    the same for an event rule
``jobs``         describing, listing and ending them; ``statuses`` and ``present``: the way back
``rights``       what each operation needs; ``team_names``: a team's definitions under any name
===============  ==========================================================================
"""

from synod.api.aws import errors
from synod.api.aws.parameters import handlers_in
from synod.api.batch import definitions, environments, jobs, policies, queues, rights, submit, tags
from synod.api.batch.arns import BatchArns
from synod.api.batch.sweep import Sweep
from synod.api.batch.team_names import with_stored_names
from synod.api.bundles.upkeep import BundleUpkeep
from synod.api.core.calls import Background, Service

SERVICE = Service(
    name="batch",
    version="2016-08-10",
    handlers=handlers_in(definitions, environments, jobs, policies, queues, submit, tags),
    arns=BatchArns,
    permissions=rights.PERMISSIONS,
    rights=rights.RIGHTS,
    rewrite=with_stored_names,
    errors={
        errors.INVALID: "ClientException",
        errors.UNSUPPORTED: "ClientException",
        errors.SERVER: "ServerException",
    },
    background=lambda api: Background([Sweep(api.settings), BundleUpkeep(api.settings.sweep_interval_s)]),
)
