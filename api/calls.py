"""The released import path of ``api.core.calls``."""

from api.core.calls import CHANGES_MAX, Api, ApiError, Call, Decide, Handler, Needs, Service

__all__ = ["CHANGES_MAX", "Api", "ApiError", "Call", "Decide", "Handler", "Needs", "Service"]
