"""AWS-compatible services at one endpoint, for boto3 and aws-cli.

From the bottom up (``.importlinter`` enforces the order):

* ``aws``: the protocols, and the kit that all services share: errors, tags, pages, declared parameters.
* ``auth``: authentication, policies, rate limits and the audit log.
* ``core``: what a service is, and the way from a request to its response. It names no service.
* One package for each AWS service: ``autoscaling``, ``batch``, ``cloudwatch``, ``ec2``, ``ecs``, ``elbv2``,
  ``events``, ``logs``, ``scheduler``, ``secretsmanager``, ``servicediscovery``, ``sqs``, ``ssm``, ``sts``.
* ``stream`` (events) and ``console``: routes that belong to no AWS service.
* ``marathon``, ``blox``, ``mesos``: the APIs of those programs.

``synod.server`` is the process that serves them.
"""
