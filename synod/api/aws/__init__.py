"""AWS wire protocols, independent of any service: from an HTTP request to parameters, and back.

All of it is driven by botocore's own service models. PURE.

* ``requests``: which service and operation a request asks for.
* ``protocols``: json, query (and ec2's kind of it), rest-json and rest-xml.
* ``model``, ``shapes``: what an operation takes and answers; parameters checked, answers made.
* ``signature``: who signed a request, verified.
* ``errors``, ``arns``, ``pages``, ``tags``, ``parameters``: what all services have in common.

Why not botocore's own parsers and serializers, turned round: they trust who they talk to. A boolean
that is none is False to them, and a body that is no JSON a message.
"""
