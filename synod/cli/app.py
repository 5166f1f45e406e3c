"""The root command group, and the one place that turns errors into messages and exit codes.

A command's module is imported only when it is run. So its summary is repeated here, which a test compares.
"""

import sys
from collections import UserDict
from collections.abc import Sequence
from importlib import import_module
from typing import Any
lazy from pathlib import Path

import click
lazy from click.shell_completion import CompletionItem

from journal.util.files import is_dir
from synod import __version__
from synod.cli import failures
lazy from synod.cli.reader import ReaderGone, is_unread

SECTIONS: dict[str, dict[str, tuple[str, str]]] = {
    "Workloads": {
        "apply": ("apply", "Create or update services and task definitions from files."),
        "run": ("tasks", "Run an image or a command as one or more tasks."),
        "job": ("job", "Run and inspect jobs: graphs of tasks, from files."),
        "plan": ("plan", "Preview where tasks would be placed."),
        "ps": ("tasks", "List tasks."),
        "top": ("top", "Show the CPU and memory that tasks, services, teams or machines use."),
        "logs": ("logs_exec", "Print the logs of a task or a service."),
        "exec": ("logs_exec", "Run a command in a running task."),
        "stop": ("tasks", "Stop tasks."),
        "queue": ("queue", "List the runs, jobs and services that are waiting, and why."),
        "unqueue": ("queue", "Remove runs or jobs from the queue."),
        "quota": ("quota", "Give teams and applications quotas, and show their use."),
        "framework": ("framework", "List and tear down Mesos frameworks."),
        "cron": ("cron", "Run tasks and jobs on a schedule."),
        "service": ("service", "Create, update, scale and roll back services."),
        "project": ("project", "List, roll back and take down Compose projects."),
        "expose": ("expose", "Put a service behind the load balancers."),
        "lb": ("expose", "List routes and load balancers."),
        "instance": ("instance", "List, drain and remove container instances."),
        "pool": ("pool", "Grow and shrink pools of machines with the work."),
        "volume": ("volume", "List, move, back up and remove pinned volumes."),
        "secret": ("secret", "Manage secrets for tasks."),
        "metric": ("metric", "List, read and publish metrics."),
        "sql": ("sql", "Query the cluster's state with SQL."),
    },
    "Events": {
        "events": ("events", "Show events of tasks, instances, services, deployments and jobs."),
        "alarm": ("alarm", "List CloudWatch alarms on metrics."),
        "webhook": ("webhook", "Manage the webhooks that rules can send events to."),
        "undelivered": ("undelivered", "List, retry or drop undelivered events."),
    },
    "Cluster": {
        "up": ("cluster", "Start a local cluster."),
        "down": ("cluster", "Stop a local cluster, keeping its data."),
        "status": ("status", "Show the health of nodes and other processes."),
        "doctor": ("doctor", "Check this machine, and print how to fix what is wrong."),
        "kill": ("kill", "Kill a process of a local cluster, to test failures."),
        "chaos": ("chaos", "Run a command against a cluster whose nodes keep failing."),
        "machine": ("machine", "Set up, upgrade and remove the machines of a cluster."),
        "console": ("console", "Open the web console in a browser."),
    },
    "Journal": {
        "put": ("data", "Set a key."),
        "get": ("data", "Read keys."),
        "scan": ("data", "List keys and values in order, at one revision."),
        "del": ("data", "Delete a key."),
        "offer": ("offer", "Submit transactions (offers) from JSON."),
        "tail": ("tail", "Follow the journal's commits."),
        "diff": ("diff", "Show which keys differ between two revisions."),
        "blame": ("blame", "Show who wrote or deleted a key."),
        "lease": ("lease", "Grant, renew, list and revoke leases."),
    },
    "Journal administration": {
        "member": ("member", "List and change the journal's members."),
        "quorum": ("quorum", "Diagnose connectivity and leader election."),
        "transfer-leader": ("admin", "Transfer leadership to another node."),
        "compact": ("admin", "Delete old history."),
        "retention": ("retention", "Show or change how much history is kept."),
        "snapshot": ("snapshot", "Back up and restore the journal."),
        "copy-etcd": ("copy_etcd", "Copy the keys and leases of a running etcd, and verify the copy."),
        "verify": ("snapshot", "Check snapshots and data directories for corruption."),
    },
    "Security": {
        "init": ("identities", "Initialize a secure cluster."),
        "ca": ("identities", "Manage certificates and the CA."),
        "recovery-key": ("recovery_key", "Create the key with which a backup restores everything."),
        "unenforced": ("unenforced", "Accept protections that Synod cannot give, for files written for AWS."),
        "token": ("tokens", "Create join tokens for new processes and people."),
        "join": ("tokens", "Join this machine to a cluster, or exchange a token for a certificate."),
        "revoke": ("tokens", "Revoke an identity."),
        "user": ("user", "Manage API users, access keys and task roles."),
    },
    "Programs": {
        "node": ("programs", "Run a journal node."),
        "agent": ("agent", "Run an agent, which runs tasks on this machine."),
        "scheduler": ("programs", "Run a scheduler for services, jobs and schedules."),
        "api": ("api", "Run the AWS-compatible API server."),
        "balancer": ("balancer", "Run a load balancer (HAProxy) on this machine."),
        "mesos": ("mesos", "Serve the Mesos scheduler API to frameworks."),
        "blox": ("blox", "Serve Blox's cluster-state and daemon scheduler APIs."),
        "marathon": ("marathon", "Serve Marathon's REST API."),
        "systemd": ("systemd", "Print a systemd unit for a Synod program."),
    },
    "Help": {
        "help": ("about", "Show a command's help."),
        "version": ("about", "Print this command's version."),
        "completion": ("about", "Print the completion script for a shell."),
    },
}
"""Each command, with its module in ``synod.cli`` and its summary."""


class Commands(UserDict[str, Any]):
    """The commands by name. It holds the name of each one's module, and imports that when it is asked."""

    def __getitem__(self, name: str) -> click.Command:
        module = import_module(f"synod.cli.{self.data[name]}")
        return next(it for it in vars(module).values() if isinstance(it, click.Command) and it.name == name)


class Sections(click.Group):
    """A group that lists its commands by topic."""

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(len(name) for name in self.commands)
        for title, section in SECTIONS.items():
            rows = [(f"{name:<{width}}", summary) for name, (_module, summary) in section.items()]
            with formatter.section(title):
                formatter.write_dl(rows)

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        super().format_epilog(ctx, formatter)
        package = Path(__file__).parents[1]
        manual = package / "docs" if is_dir(package / "docs") else package.parent / "docs"  # a checkout's
        formatter.write_paragraph()
        formatter.write_text("The manual, which messages refer to as docs/, is in:")
        formatter.write(f"  {manual}\n")  # not wrapped, so that it can be copied

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Complete a command's name without importing the commands."""
        rows = (row for section in SECTIONS.values() for row in section.items())
        items = [CompletionItem(name, help=about) for name, (_, about) in rows if name.startswith(incomplete)]
        return items + click.Command.shell_complete(self, ctx, incomplete) if incomplete[:1] == "-" else items

    def invoke(self, ctx: click.Context) -> object:
        try:
            return super().invoke(ctx)
        except BaseException as error:
            if isinstance(failures.unwrap(error), ReaderGone):
                return failures.DONE
            if isinstance(failures.unwrap(error), BrokenPipeError) and is_unread():
                return failures.BROKEN_PIPE
            raise


@click.group(
    cls=Sections,
    commands=Commands({name: row[0] for section in SECTIONS.values() for name, row in section.items()}),
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
    epilog="Exit codes: 0 done, 1 failed, 2 rejected, 3 unavailable, 64 usage error.",
)
@click.version_option(__version__, prog_name="synod")
def app() -> None:
    """A cluster manager with the ECS API, on a replicated transaction journal.

    \b
    From an image to a URL:
      synod up --detach
      synod service create web --image nginx --port 80 --expose 8080 --count 3
      curl localhost:8080

    \b
    The journal underneath:
      synod put greeting hello
      synod tail --after 0
    """


def run(arguments: Sequence[str] | None = None) -> int:
    """Run one command; return the exit code. Raises only what is a bug of ours."""
    given = list(sys.argv[1:] if arguments is None else arguments)
    try:
        code = app.main(args=given, prog_name="synod", standalone_mode=False)
        sys.stdout.flush()
        return code if isinstance(code, int) else failures.DONE
    except BaseException as raised:
        error = failures.unwrap(raised)
        if isinstance(error, SystemExit):
            raise
        known = failures.code_of(error)
        if known is None:
            raise
        options = given[: given.index("--")] if "--" in given else given
        failures.report(error, known, as_json="--json" in options)
        return known
