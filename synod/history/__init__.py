"""Records and checks histories of the journal's clients, in the style of Jepsen.

``Recorder`` writes each operation's invocation and completion, ``load`` parses the files, and ``check`` looks
for anomalies; ``python -m synod.history FILE...`` runs the last two from the command line. The format is in
``docs/reference/history-format.md``. The checker shares no code with the journal under test.

* ``record``, ``format``, ``client``: the recorder, the file format, and a client that records its operations.
  ``calls`` records those of an application's own client, and ``run_log`` the runs of its transactions.
* ``load``, ``workloads``, ``etcd``, ``transactors``: workloads. ``shared_clients`` and ``drivers`` run the
  last under trio, asyncio and threads.
* ``invariants``: invariants of the workloads' keys.
* ``check``, with ``model``, ``leases``, ``seen``, ``tails``, ``transactions`` and ``runs``: the checker.
  ``report``: its results.
"""

from synod.history.check import check
from synod.history.format import History, HistoryInvalid, load
from synod.history.record import Recorder
from synod.history.report import Report, Rule, Violation

__all__ = ["History", "HistoryInvalid", "Recorder", "Report", "Rule", "Violation", "check", "load"]
