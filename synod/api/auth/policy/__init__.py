"""Authorization of API calls: the subset of AWS IAM that teams use. PURE.

===============  ==============================================================================
``builtin``      ``admin``, ``team`` and ``read-only``; ``teams``: who owns a name
``principals``   people and programs with access keys, as the journal has them
``advice``       what a refusal tells a team
``transfer``     which of its permissions a caller can give to a role
``needs``        what a call needs: actions on resources
``tenants``      what a team may do in a cluster that it shares; ``charging``: who pays for new work
===============  ==============================================================================

``cluster.iam`` evaluates policies. Which needs each operation has is beside its service's handlers
(``synod.api.ecs.rights``).
"""
