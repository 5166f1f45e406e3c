"""The API server: AWS-compatible services at one endpoint, for boto3 and aws-cli.

From the bottom up (``.importlinter`` enforces the order):

* ``aws``: the protocols, and the kit that all services share: errors, tags, pages, declared parameters.
* ``auth``: authentication, policies, rate limits and the audit log.
* ``core``: what a service is, and the way from a request to its response. It names no service.
* One package for each AWS service: ``autoscaling``, ``batch``, ``cloudwatch``, ``ec2``, ``ecs``, ``elbv2``,
  ``events``, ``logs``, ``scheduler``, ``secretsmanager``, ``servicediscovery``, ``sqs``, ``ssm``, ``sts``.
* ``files`` reads JSON and YAML as people write them; ``compose`` translates Compose files.
* Routes that belong to no AWS service: ``stream`` (events), ``console``, ``commands`` (the command line).
* ``services`` lists the services and routes; ``main`` is the program, with its ``metrics``.
* ``blox``: the same program, serving Blox's API instead.

The process is stateless: any number of them may run, and any may exit at any time.
"""
