"""Errors as Marathon words them. An error's ``fields`` go beside its message. PURE."""

from collections.abc import Iterable

from synod.api.aws.errors import ApiError


def unprocessable(path: str, why: str) -> ApiError:
    """``path`` is Marathon's form, such as ``/healthChecks(0)/path``."""
    path = path or "/"
    fields = {"details": [{"path": path, "errors": [why]}]}
    return ApiError("Invalid", f"Object is not valid: {path}: {why}", status=422, fields=fields)


def not_found(what: str, name: str) -> ApiError:
    return ApiError("NotFound", f"{what} '{name[:250]}' does not exist", status=404)


def conflict(message: str) -> ApiError:
    return ApiError("Conflict", message, status=409)


def locked(deployments: Iterable[str]) -> ApiError:
    names = list(deployments)
    message = "App is locked by one or more deployments. Override with the option '?force=true'."
    return ApiError("Locked", message, status=409, fields={"deployments": [{"id": it} for it in names]})
