"""The console in the browser: its files, and the routes that it reads.

The browser keeps a replica of one cluster as small rows, and asks for the difference between the revision
that it has and the one that it wants. Following the present and travelling in time are that one request, and
any API process can answer it. Changes go through the ECS API or ``synod.commands``, but for a rollback.

=============  ==============================================================
``routes``     the paths, and what a process keeps for them
``files``      ``static/``, under a strict Content-Security-Policy
``wire``       parameters in, JSON out
``viewer``     what somebody may see (pure)
``rows``       the rows of a state, and which of them a key touches (pure)
``why``        why tasks wait, and what would help (pure)
``changes``    the request for rows
``past``       the state at any revision
``timeline``   revisions and their times
``details``    what a page needs beyond rows
``addresses``  where a service is reached
``settings``   a task definition as lines, and how two differ (pure)
``jobs``       graphs, attempts and shares; ``job_rows`` (pure)
``rollback``   rolls a service back to the image digests that ran
``nodes``      the journal's nodes, commits and conflicts
``inside``     logs, from agents
``usage``      plots, from agents and balancers
``terminal``   commands in containers; ``screen`` is what they show
=============  ==============================================================

``definitions`` and ``deployments`` serve task definitions and a service's history.

``static/`` has plain ES modules with JSDoc types, no build step and no third-party code. Restart the API to
see a change. ``make check-console`` checks types and format, ``npm --prefix tests/api/console/node run
format`` formats, and ``make screenshots`` renews the manual's pictures.
"""
