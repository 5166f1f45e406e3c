"""A project's new record, and the one offer that writes it together with its services."""

from dataclasses import replace

from cluster import keys, offers
from cluster.deployments.projects import is_active
from cluster.keys import Kind
from cluster.offers.common import put_if
from cluster.offers.size import BYTES_MAX, OPERATIONS_MAX, size_of
from cluster.records.projects import Project, ProjectMember
from journal.offers import Offer
from synod.apply import history
from synod.apply.draft import Draft
from synod.apply.members import IF_NEWER
from synod.apply.parameters import stated_by
from synod.apply.steps import KEEP, UPDATE, PlanInvalid


async def project_offer(draft: Draft) -> Offer | None:
    """Return None if nothing changes. Raises ``PlanInvalid`` if too much does."""
    name, state, now = draft.spec.name, draft.state, draft.rehearsal.call.now()
    before = draft.record.record if draft.record else history.first_release(name, now)
    members = [
        ProjectMember(
            name=it.name,
            service=service,
            stated=stated_by(it),
            settings=history.settings_of(it),
            before=it.before,
        )
        for service, it in draft.members.items()
    ]
    idle = {view.name for view in draft.idle if is_active(view)}
    members += [each for each in before.members if each.service in idle]
    back_to = draft.wishes.back_to
    is_return = back_to and (before.present is None or before.present.number != back_to)
    if not (draft.rehearsal.offers or is_return) and {*members} == {*before.members}:
        return None
    if not draft.rehearsal.offers:  # the record alone changes
        for service in draft.members:
            await draft.rehearsal.allowed("UpdateService", {"cluster": draft.cluster, "service": service})
    if draft.record:
        before = _with_history(draft, before, members)
    record = replace(before, members=tuple(members), secrets=draft.secrets, team=draft.team, updated_at=now)
    if draft.wishes.take_over and draft.taken:
        record = replace(record, is_taken_over=True)
    revision = draft.record.revision if draft.record else 0
    read = {*draft.members, *(view.name for view in draft.views)}
    unchanged = Offer(
        (), reads=tuple(keys.service(draft.cluster, it) for it in sorted(read)), at=state.revision
    )
    written = put_if(Kind.PROJECT.key(draft.cluster, name), revision, record)
    offer = offers.together(written, unchanged, *draft.rehearsal.offers, label=f"apply project {name}")
    operations, size = size_of(offer)
    if operations > OPERATIONS_MAX or size > BYTES_MAX:
        raise PlanInvalid(
            f"project {name} changes too much at once: {operations} operations and {size} bytes, where"
            f" {OPERATIONS_MAX} and {BYTES_MAX} fit; apply it in parts"
        )
    return offer


def _with_history(draft: Draft, project: Project, members: list[ProjectMember]) -> Project:
    state, back_to = draft.state, draft.wishes.back_to
    changes_services = any(step.action != KEEP for step in draft.plan.steps)
    changes_routes = history.labels_of(members) != history.labels_of(project.members)
    if back_to or changes_routes or (changes_services and not _only_refreshes(draft)):
        return history.after_change(state, draft.cluster, project, back_to, draft.rehearsal.call.now())
    return history.before_refresh(state, draft.cluster, project) if changes_services else project


def _only_refreshes(draft: Draft) -> bool:
    """Such an apply may change nothing, and must not make the present release the one before."""
    return all(change.after == IF_NEWER for step in draft.plan.steps for change in step.changes) and all(
        step.action in (KEEP, UPDATE) for step in draft.plan.steps
    )
