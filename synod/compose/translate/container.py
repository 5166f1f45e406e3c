"""Translates a service's image, command, user, privileges, health check and logging. PURE."""

import math
import re
from difflib import get_close_matches

from cluster.containers.images import is_built
from cluster.records.container_hooks import HOOK_LABELS
from cluster.records.container_options import LOG_DRIVERS, CheckTimes, HookCommand
from cluster.records.health_checks import ECS_RANGES
from cluster.records.pins import SHARES_DATA
from cluster.syntax.commands import words_without_shell
from synod.compose import https
from synod.compose.translate.draft import Draft
from synod.compose.translate.section import Section
from synod.files.shape import said

STOP_MS_DEFAULT = 10_000
IMAGE_CHARACTERS_MAX = 1000
_PART = r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*"
_REGISTRY = r"(?:[A-Za-z0-9][A-Za-z0-9.-]*|\[[0-9A-Fa-f:]+\])(?::[0-9]+)?"
_IMAGE = re.compile(
    rf"(?:{_REGISTRY}/)?{_PART}(?:/{_PART})*(?::\w[\w.-]{{0,127}})?(?:@\w+:[0-9A-Fa-f]{{32,}})?", re.ASCII
)
BEFORE_RELEASE = "io.synod.before-release"
_OWN_LABELS = "io.synod."
_LOG_DRIVERS = (
    *("json-file", "syslog", "journald", "gelf", "fluentd", "awslogs", "splunk"),
    *LOG_DRIVERS,
)
_CHECK_DEFAULTS_MS = {"interval": 30_000, "timeout": 30_000, "startPeriod": 0}
_ARCHITECTURES = {"amd64": "X86_64", "x86_64": "X86_64", "arm64": "ARM64", "aarch64": "ARM64"}


def describe(draft: Draft) -> None:
    for step in (_image, _program, _rights, _namespaces, _logging, _health, _hooks):
        step(draft)


def pulls_always(draft: Draft) -> bool:
    """Say whether each apply looks for a newer image. That also satisfies a policy with an interval."""
    return draft.given.text("pull_policy") not in ("", "missing", "if_not_present", "build", "never")


def _is_image(text: str) -> bool:
    """Say whether an engine could have such an image. An update would stop the old task to find out."""
    return len(text) <= IMAGE_CHARACTERS_MAX and _IMAGE.fullmatch(text) is not None


def _image(draft: Draft) -> None:
    given = draft.given
    has_build = given.get("build") is not None
    if not given.text("image"):
        hint = ": it was not built; push it to a registry, and name it" if has_build else ""
        raise given.refuse("image", f"missing{hint}")
    if has_build:
        given.note("build", f"ignored: the image {given.text('image')} is pulled")
    if not draft.is_process and not _is_image(given.text("image")):
        expected = "expected NAME, NAME:TAG or NAME@DIGEST, with a name in lowercase"
        raise given.refuse("image", f"{expected}, got {said(given.text('image'))}")
    draft.set(name=draft.container_name, image=given.text("image"))
    policy = given.text("pull_policy")
    if pulls_always(draft) and policy != "always":
        given.note("pull_policy", "every apply checks for a newer image")
    never_pulls = policy == "never" and not draft.is_process and not is_built(given.text("image"))
    draft.set_option(given, "pull_policy", never_pulls=never_pulls)
    if platform := given.text("platform"):
        system, architecture, *_ = *platform.lower().split("/"), ""
        if system != "linux" or architecture not in ("", *_ARCHITECTURES):
            raise given.refuse("platform", f"expected linux/amd64 or linux/arm64, got {said(platform)}")
        if architecture:
            draft.of_task["runtimePlatform"] = {"cpuArchitecture": _ARCHITECTURES[architecture]}


def _program(draft: Draft) -> None:
    given = draft.given
    entrypoint, labels = given.texts("entrypoint"), given.settings("labels")
    if (before := labels.pop(BEFORE_RELEASE, None)) is not None:
        try:
            draft.before = tuple(words_without_shell(before))
        except ValueError as error:
            raise given.refuse("labels", f"{BEFORE_RELEASE}: {error}") from None
    draft.https = labels.pop(https.LABEL, None) or None
    try:
        https.sites_in(draft.https)
    except ValueError as error:
        raise given.refuse("labels", str(error)) from None
    for name in labels:
        if name.startswith(_OWN_LABELS) and name not in (*HOOK_LABELS, SHARES_DATA):
            known = (*HOOK_LABELS, SHARES_DATA, BEFORE_RELEASE, https.LABEL)
            hint = "".join(f"; did you mean {close}?" for close in get_close_matches(name, known, 1, 0.85))
            raise given.refuse(
                "labels", f"{said(name)}: names that begin with {_OWN_LABELS} are Synod's own{hint}"
            )
    grace_ms = given.milliseconds("stop_grace_period")
    draft.set(
        command=given.texts("command"),
        entryPoint=[] if draft.is_process and entrypoint == [""] else entrypoint,
        environment=[
            {"name": name, "value": it} for name, it in sorted(given.settings("environment").items())
        ],
        workingDirectory=given.text("working_dir"),
        pseudoTerminal=given.flag("tty"),
        interactive=given.flag("stdin_open"),
        dockerLabels=labels,
        stopTimeout=max(1, math.ceil((STOP_MS_DEFAULT if grace_ms is None else grace_ms) / 1000)),
    )
    draft.set_linux(initProcessEnabled=given.flag("init"))
    if not draft.is_process:
        draft.set_option(given, "entrypoint", no_entrypoint=given.get("entrypoint") == [])
    draft.set_option(given, "stop_signal", stop_signal=given.text("stop_signal"))


def _hooks(draft: Draft) -> None:
    for key in ("post_start", "pre_stop"):
        draft.set_option(draft.given, key, **{key: tuple(map(_hook, draft.given.parts(key)))})


def _hook(given: Section) -> HookCommand:
    hook = HookCommand(
        command=tuple(given.texts("command")),
        user=given.text("user"),
        privileged=given.flag("privileged") or None,
        working_directory=given.text("working_dir"),
        environment=tuple(f"{name}={value}" for name, value in sorted(given.settings("environment").items())),
    )
    if problem := hook.problem():
        raise given.refuse("", problem)
    return hook


def _rights(draft: Draft) -> None:
    given = draft.given
    given.choice("isolation", ("default",))
    draft.set(
        user=given.text("user"),
        privileged=given.flag("privileged"),
        readonlyRootFilesystem=given.flag("read_only"),
        dockerSecurityOptions=given.texts("security_opt"),
        systemControls=[{"namespace": n, "value": it} for n, it in sorted(given.settings("sysctls").items())],
    )
    for option in given.texts("security_opt"):
        if re.match(r"seccomp[=:](?!unconfined$|builtin$)|systempaths[=:]", option):
            raise given.refuse("security_opt", f"{said(option)} is not supported")
    draft.set_linux(capabilities={way: it for way in ("add", "drop") if (it := given.texts(f"cap_{way}"))})
    draft.set_option(given, "group_add", group_add=tuple(given.texts("group_add")))
    draft.set_option(given, "runtime", oci_runtime=given.text("runtime"))


def _namespaces(draft: Draft) -> None:
    given = draft.given
    if given.choice("pid", ("host",)):
        draft.of_task["pidMode"] = "host"
    if (ipc := given.choice("ipc", ("host", "none", "private", "shareable"))) in ("host", "none"):
        draft.of_task["ipcMode"] = ipc
    for key in ("cgroup", "userns_mode", "uts"):
        if given.choice(key, ("host", "private")) == "host":
            shared = (*draft.options.host_namespaces, key.removesuffix("_mode"))
            draft.set_option(given, key, host_namespaces=shared)


def _logging(draft: Draft) -> None:
    given = draft.given.part("logging")
    driver = given.choice("driver", _LOG_DRIVERS) or "json-file"
    if driver in LOG_DRIVERS:
        if not draft.is_process or driver == "none":  # a process's log is local
            draft.set_option(given, "driver", log_driver=driver)
        driver = "json-file"
    if given:
        draft.set(logConfiguration={"logDriver": driver, "options": given.settings("options")})


def _health(draft: Draft) -> None:
    """The definition gets the nearest check that ECS allows, and the options the exact numbers."""
    given = draft.given.part("healthcheck")
    test = given.texts("test")
    times = CheckTimes(
        interval_ms=given.milliseconds("interval") or 0,
        timeout_ms=given.milliseconds("timeout") or 0,
        start_period_ms=given.milliseconds("start_period") or 0,
        start_interval_ms=given.milliseconds("start_interval") or 0,
        retries=given.integer("retries") or 0,
    )
    if given.flag("disable") or test[:1] == ["NONE"]:
        draft.set(healthCheck={"command": ["NONE"]})
        return
    if not test:
        if times != CheckTimes() and not draft.is_process:  # without an image there is no check
            draft.set_option(given, "", health=times)
        return
    if test[0] not in ("CMD", "CMD-SHELL"):
        raise given.refuse("test", f"expected CMD, CMD-SHELL or NONE first, got {said(test[0])}")
    asked_ms = (times.interval_ms, times.timeout_ms, times.start_period_ms)
    asked = {
        name: (each or default) / 1000
        for (name, default), each in zip(_CHECK_DEFAULTS_MS.items(), asked_ms, strict=True)
    } | {"retries": times.retries or 3}
    taken = {name: min(max(math.ceil(asked[name]), low), high) for name, (low, high) in ECS_RANGES.items()}
    draft.set(healthCheck={"command": test, **taken})
    if taken != asked and draft.is_process:
        changed = ", ".join(f"{name} {taken[name]}" for name in taken if taken[name] != asked[name])
        given.note("", f"a process is checked within ECS's ranges, so with {changed}")
    elif not draft.is_process and (taken != asked or times.start_interval_ms):
        draft.set_option(given, "start_interval", health=times)


def rely_on_health(draft: Draft) -> bool:
    """Make a service's health known, by its image's check if it has no other. False: it cannot be."""
    if "healthCheck" not in draft.container and not draft.is_process:
        draft.set_option(draft.given, "healthcheck", health=draft.options.health or CheckTimes())
    return is_checked(draft)


def is_checked(draft: Draft) -> bool:
    if "healthCheck" in draft.container:
        return bool(draft.container["healthCheck"]["command"] != ["NONE"])
    return draft.options.health is not None
