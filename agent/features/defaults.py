"""Settles the options whose default depends on the agent's directory.

A new directory gets the safe value. One that has served a journal keeps what it had, since its tasks and
their clients may depend on that; ``synod status`` names it until the operator chooses.
"""

import os
from dataclasses import replace

from agent.decide.private_ports import PRIVATE, PUBLIC
from agent.host import confine
from agent.host.folder import AgentFolder, FolderError
from agent.options import AgentOptions, RuntimeKind
from agent.supervision.state import write_json
from journal.util.files import exists

PRIVATE_PORTS_NOTE = "private-ports.json"
"""Exists while the agent's dynamic ports are private."""
KEPT_UNCONFINED = (
    "whoever may run a task there can become root on its machine: give it --confine, or accept that with"
    " --no-confine"
)


def with_defaults(options: AgentOptions, folder: AgentFolder) -> tuple[AgentOptions, list[str]]:
    """Return the options in force, and the unsafe settings that were kept. Raises ``FolderError``."""
    is_new = not (folder.identity.journal or folder.identity.registered)
    unsafe = []
    if options.confines_by_default:
        can_confine = os.geteuid() == 0 or options.runtime is RuntimeKind.DOCKER
        is_confined = exists(folder.path / confine.NOTE) or (is_new and can_confine)
        options = replace(options, confine=is_confined, confines_by_default=False)
        if can_confine and not is_confined:
            unsafe.append(KEPT_UNCONFINED)
    note = folder.path / PRIVATE_PORTS_NOTE
    if not options.dynamic_ports and (is_new or exists(note)):
        options = replace(options, dynamic_ports=PRIVATE)
    try:
        options.validate()
        if options.dynamic_ports == PUBLIC:
            note.unlink(missing_ok=True)
        elif options.dynamic_ports == PRIVATE and not exists(note):
            write_json(str(note), {})
    except ValueError as error:
        raise FolderError(f"with the confinement of agent directory {folder.path}: {error}") from None
    except OSError as error:
        raise FolderError(f"agent directory {folder.path} cannot be written: {error.strerror}") from error
    return options, unsafe
