"""The balancer: runs on ingress machines, and drives HAProxy to serve the cluster's load balancers.

It learns by tailing what should be, and offers what it sees of the targets. It keeps nothing: when it is
killed HAProxy goes on with what it has, and the next balancer on the folder takes it over.

================  ===========================================================================================
``wanted``        from the cluster's state: listeners, rules, and the groups of targets behind them. PURE
``aside``         what stays served though a record that it depends on is invalid. PURE
``groups``        which clients and targets security groups allow; ``clients`` has HAProxy's lists. PURE
``tunnels``       which targets are reached by WireGuard, and which are refused for lack of it. PURE
``holds``         what the journal must say before a target gets requests, and until it has drained. PURE
``config``        HAProxy's configuration. PURE
``routing``       its part for listeners' rules; ``matching`` has their conditions. PURE
``headers``       its part for X-Forwarded-For and other headers. PURE
``https``         its part for ACME's challenges, and redirects to HTTPS. PURE
``shifts``        the shares and errors of staged releases, as they are reported. PURE
``slots``         which target is in which of the places that the configuration has for them. PURE
``seen``          the health of targets, from what HAProxy and the probes say. PURE
``probes``        checks targets that get no requests, so that they get some as soon as they can
``checks``        one such check: TCP, HTTP/1.1, HTTP/2 or gRPC
``network``       the machine's addresses, routes and free ports
``certificates``  from the secrets' store to HAProxy
``haproxy``       the program: started, reloaded without losing a connection, and told by its sockets
``loop``          follows the state, and makes what HAProxy does what is wanted
================  ===========================================================================================
"""
