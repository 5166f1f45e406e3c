"""Authentication, authorization and secrets: identities, their certificates, and their permissions.

===============  ====================================================================================
``identity``     identities, and the client ids and lease ids that each owns. PURE
``grants``       the key prefixes of an application. PURE
``quotas``       what an application may use, and what it uses. PURE
``policy``       callers, and the authorization checks that a node makes. PURE
``credentials``  an identity's directory (key, certificate, trusted CAs) and its TLS contexts
``access``       a program's connection security: plaintext, or TLS with an identity
``owner``        the rule for callers without an identity; ``socket_users`` finds their user
``owner_ports``  marks the ports that trust their owner, for balancers
``alerts``       makes a TLS server send its alert when a handshake fails
``authority``    the certificate authority (CA); ``registrar`` issues certificates with it
``keyring``      the CA keys on the nodes' disks
``rotation``     the steps of a CA rotation without downtime. PURE
``tokens``       single-use join tokens. PURE
``lifetime``     certificate lifetimes, renewal times and expiry alarms. PURE
``records``      security records in the journal: CAs, tokens, issued and revoked certificates. PURE
``vault``        encryption of secrets that are stored in the journal
``audit``        the audit log of logins, refusals and grants
===============  ====================================================================================
"""
