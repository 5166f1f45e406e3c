"""The read-only methods of etcd's Cluster and Maintenance services: member list, status and alarms."""

from typing import Final

from journal.rpc import methods
from journal.rpc.call import CallFailed
from journal.rpc.errors import Status
from journal.rpc.etcd.backend import Backend
from journal.rpc.pb import etcd_pb2 as pb
from journal.security.policy import Caller

VERSION: Final = "3.5.30"
"""The etcd version to report. kubeadm requires 3.5.24; kube-apiserver asks for progress from 3.5.13 on."""
CLUSTER_VERSION: Final = "3.5.0"


class Members:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._node = backend.node

    async def list(self, request: pb.MemberListRequest, caller: Caller) -> pb.MemberListResponse:
        self._backend.edge.check_allowed(caller, methods.STATUS, None)
        if request.linearizable:
            await self._backend.current()
        response = pb.MemberListResponse()
        for node, endpoint, voter in self._node.newest_members:
            urls = [f"{'https' if caller.is_tls else 'http'}://{endpoint}"]  # one port speaks both
            response.members.add(
                ID=node, name=f"node-{node}", peerURLs=urls, clientURLs=urls, isLearner=not voter
            )
        self._backend.sign(response.header, 0)
        return response

    async def status(self, _request: pb.StatusRequest, caller: Caller) -> pb.StatusResponse:
        self._backend.edge.check_allowed(caller, methods.STATUS, None)
        status = self._node.status()
        response = pb.StatusResponse(
            version=VERSION,
            dbSize=status.disk_bytes,
            dbSizeInUse=status.disk_bytes,
            leader=status.leader or 0,
            raftIndex=status.chosen,
            raftTerm=self._node.ballot.round,
            raftAppliedIndex=status.applied,
            errors=filter(None, [status.health if status.is_stalled else self._node.not_ready()]),
            isLearner=any(member.node == status.node and not member.voter for member in status.members),
        )
        self._backend.sign(response.header, status.revision)
        return response

    async def alarm(self, request: pb.AlarmRequest, caller: Caller) -> pb.AlarmResponse:
        self._backend.edge.check_allowed(caller, methods.STATUS, None)
        if request.action != request.GET:
            why = "synod: an alarm ends by itself when its cause does; `synod status` shows the cause"
            raise CallFailed(Status.UNIMPLEMENTED, why)
        response = pb.AlarmResponse()
        if any(alarm.name == "disk_full" for alarm in self._node.alarms()):
            response.alarms.add(memberID=self._node.config.node, alarm=pb.NOSPACE)
        self._backend.sign(response.header, self._node.space.revision)
        return response
