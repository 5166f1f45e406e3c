"""Serves this machine's bundles. The request is an HTTP upgrade, as for volumes."""

from functools import partial

import trio

from agent.sessions.frames import Kind, numbered
from agent.store import transfer
from agent.store.keeper import BundleKeeper
from agent.store.manifest import StoreError
from agent.store.request import BundleRequest, Name, Operation, agent_may
from agent.volumes.channel import Channel, Forbidden, Misdirected, upgrade
from agent.volumes.store import VolumeError
from cluster import keys
from cluster.codec import RecordInvalid
from cluster.records import Service, ServiceTask
from cluster.records.bundles import Bundle
from cluster.records.jobs import Attempt, Job, recent_job
from cluster.records.preparations import Preparation
from journal.errors import JournalError
from journal.http import Reply, Request
from journal.security.audit import Audit
from journal.security.identity import Role
from journal.security.policy import Caller
from journal.util.lazy import dataclass


@dataclass
class BundleServer:
    keeper: BundleKeeper
    audit: Audit

    async def respond(self, request: Request) -> Reply:
        return await upgrade(request, BundleRequest, self._admit, self._serve, self.audit)

    async def _admit(self, asked: BundleRequest, caller: Caller) -> None:
        keeper, who = self.keeper, caller.identity
        if keeper.access is not None and (who is None or who.role not in (Role.OPERATOR, Role.API)):
            if who is None or who.role is not Role.AGENT:
                raise Forbidden("files are for the roles operator, api and agent, over TLS")
            if asked.service:
                is_allowed = asked.operation is Operation.GET and await self._mounts(who.name, asked)
            else:
                is_allowed = agent_may(who.name, keeper.cluster, asked, *await self._records(asked))
            if not is_allowed:
                raise Forbidden(f"instance {who.name} has no reason to {asked.operation} these files")
        if asked.instance != keeper.instance:
            raise Misdirected(f"this is the agent of instance {keeper.instance}")
        if not asked.key.encode().startswith(keeper.prefixes):
            raise Misdirected(f"this agent is of cluster {keeper.cluster}")

    async def _mounts(self, instance: str, asked: BundleRequest) -> bool:
        """Say whether an instance has a task of a deployment with these files, or prepares for one."""
        cluster, service = self.keeper.cluster, asked.service
        wanted = [
            keys.service(cluster, service),
            keys.Kind.SERVICE_TASK.key(cluster, service, asked.task or "-"),
        ]
        wanted.append(keys.Kind.PREPARATION.key(cluster, instance, service))
        stored, line, preparation = (await self.keeper.journal.get_many(wanted)).records
        mounted = [Preparation.unpack(preparation.value).task.project_files] if preparation else []
        if stored and line and (task := ServiceTask.unpack(line.value)).instance == instance:
            deployments = Service.unpack(stored.value).deployments
            mounted += (it.project_files for it in deployments if it.id == task.deployment)
        return not asked.team and any(files and files.digest == asked.digest for files in mounted)

    async def _records(self, asked: BundleRequest) -> tuple[Bundle | None, tuple[Job, Attempt] | None]:
        cluster, job = self.keeper.cluster, asked.job or "-"
        wanted = [keys.job(cluster, job), keys.open_attempt(cluster, job, asked.task or "-")]
        wanted += [key] if (key := asked.key.encode()).startswith(self.keeper.prefixes) else []
        stored, attempt, *bundle = (await self.keeper.journal.get_many(wanted)).records
        work = (recent_job(stored.value), Attempt.unpack(attempt.value)) if stored and attempt else None
        return Bundle.unpack(bundle[0].value) if bundle and bundle[0] else None, work

    async def _serve(self, asked: BundleRequest, caller: Caller, channel: Channel) -> None:
        name, end = Name(asked.key.encode(), asked.team, asked.digest), transfer.End(channel, Kind.OUTPUT)
        bundles = self.keeper.bundles
        try:
            with bundles.using(name):
                if asked.operation is Operation.PUT:
                    self.audit.write("files.put", caller, team=asked.team, digest=asked.digest)
                    await self.keeper.before_adding(name)
                    await self.keeper.receive(end, name, is_kept=True)
                elif asked.operation is Operation.COPY:
                    await self.keeper.fetch(name, is_kept=True)
                elif manifest := await trio.to_thread.run_sync(bundles.whole, name):
                    await transfer.send(end, manifest, partial(bundles.blobs.copy, name.team))
                else:
                    raise StoreError("it does not have them")
            await channel.send_frames(numbered(Kind.EXIT, 0))
        except (StoreError, VolumeError, JournalError, RecordInvalid, OSError) as error:
            await channel.fail(error)
