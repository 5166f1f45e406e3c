"""Errors of ECS calls. PURE."""

from synod.api.aws import errors
from synod.api.aws.errors import ApiError

NAMES = {
    errors.INVALID: "InvalidParameterException",
    errors.SERVER: "ServerException",
    errors.UNSUPPORTED: "UnsupportedFeatureException",
}
"""What ECS calls the errors that all services have."""


def invalid(message: str) -> ApiError:
    """Return the error of a parameter that is not right."""
    return ApiError("InvalidParameterException", message)


def client(message: str, *, subject: str = "") -> ApiError:
    """Return the error of an action that cannot be taken, such as on what is inactive."""
    return ApiError("ClientException", message, subject=subject)


def unsupported(message: str) -> ApiError:
    return ApiError("UnsupportedFeatureException", message)


def cluster_not_found(message: str = "Cluster not found.", *, subject: str = "") -> ApiError:
    return ApiError("ClusterNotFoundException", message, subject=subject)


def service_not_found() -> ApiError:
    return ApiError("ServiceNotFoundException", "Service not found.")


def target_not_found(message: str) -> ApiError:
    return ApiError("TargetNotFoundException", message)
