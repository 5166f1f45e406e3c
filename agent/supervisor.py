"""The supervisor: the parent of an agent's containers, a small process that outlives the agent.

Run as a script, ``python -I -S supervisor.py AGENT-DIRECTORY``. It imports little more than the standard
library and ``agent.supervision``, all of it at its start: it must stay small, and outlive upgrades.

It takes requests from the agent process that started it, and from no other, on a socket that is its standard
input. It exits when that is closed and its last container has ended. The next agent starts its own, and
knows the containers of earlier ones from their folders alone, so no protocol crosses a version:

===================  ==================================================================
``spec.json``        what to run (written by the agent before it asks)
``lock``             locked for as long as a supervisor looks after the container; a
                     named pipe, so that its readers wake when that ends
``supervisor.json``  a supervisor began: from now on no other one ever starts it
``process.json``     the container's process, by pid and start time
``output``           the named pipe that the process writes to
``errors``           a second one for its standard error, if it has a Mesos sandbox
``exit.json``        how it ended; written whole or not at all, and never again
===================  ==================================================================

So a container starts once at most, whoever crashes when: a second supervisor finds the lock or
``supervisor.json`` and leaves it alone, and the process executes its command only when both files are durable
(``supervision.launch``, ``supervision.redo``).

Output goes to the file that ``spec.json`` names, ``log``; older pieces are ``log.1`` and so on. When it
came is in ``log.times``, ``log.1.times`` and so on (``Log.mark``). Output that the agent collects goes to
``spool.<place>`` instead (``Spool``). A container's own network and its secrets are open files that the
supervisor holds; ``supervisor.json`` has their numbers (``network_of``, ``variables_of``).

It ignores signals, since any task can send one to its parent. If it is killed its containers go on, and the
agent has another supervisor adopt them. The agent signals containers itself.

Called with ``--beside FOLDER COMMAND…`` it runs a command as if in the container: in its control
groups, with its user, limits, environment and working folder (health checks, ``synod exec``).
"""

import json
import os
import sys
from typing import NoReturn

if __name__ == "__main__":  # with -I -S, only the standard library is on the path
    sys.path.append(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

from agent.supervision.isolation import Refused, enter, execute, join_network, network_of, variables_of


def beside(folder: str, argv: list[str]) -> NoReturn:
    """Run a command as if in the container, with this process's own input and output."""
    with open(f"{folder}/spec.json", encoding="utf-8") as file:
        spec = json.load(file)
    try:
        if spec.get("hasNetwork"):
            namespace = network_of(folder)
            if namespace is None:
                raise Refused("the container does not run", 126)
            join_network(namespace)
        own = {**spec["env"], **variables_of(folder)}
        enter(spec)
        execute(argv, {**own, **({"TERM": os.environ["TERM"]} if "TERM" in os.environ else {})})
    except Refused as refused:
        print(refused, file=sys.stderr)
        sys.exit(refused.code)


if __name__ == "__main__":
    if sys.argv[1] == "--beside":
        beside(sys.argv[2], sys.argv[3:])
    from agent.supervision.server import serve  # a health check needs none of it

    serve(sys.argv[1])
