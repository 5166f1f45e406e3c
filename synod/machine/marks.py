"""What a machine knows about the revisions of the restored history that it follows.

A restore must count from 1970 if an earlier one did (``snapshots.first_revision``), and a mark does not say
so. The machine therefore lists the marks that it has seen with *short* revisions, which count from
``EPOCH_S``. Version 1.0 lists none. The list is not in ``machine.json``, which 1.0 would then refuse.
"""

from journal.snapshots.first_revision import counts_from_epoch
from journal.util.files import exists
from synod.machine.folder import MachineFolder, replace_file
from synod.machine.plan import Machine


def may_count_from_1970(folder: MachineFolder, machine: Machine) -> bool:
    """Return whether the machine's history, or one that it followed before, may count from 1970."""
    return bool(machine.mark) and machine.mark not in _listed(folder)


def with_mark(folder: MachineFolder, machine: Machine, mark: str, revision: int) -> Machine:
    """Return ``machine`` with the ``mark`` of a history that has reached ``revision``, to be written."""
    if counts_from_epoch(mark, revision) and not may_count_from_1970(folder, machine):
        replace_file(folder.short_marks, "".join(f"{each}\n" for each in sorted({*_listed(folder), mark})))
    return machine._replace(mark=mark)


def _listed(folder: MachineFolder) -> list[str]:
    file = folder.short_marks
    return file.read_text(errors="replace").split() if exists(file) else []
