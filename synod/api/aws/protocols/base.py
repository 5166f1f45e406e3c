"""The interface that each wire protocol implements. PURE."""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import Any, ClassVar

from journal.http.messages import Reply, Request
from synod.api.aws.errors import ApiError
from synod.api.aws.model import Model, Operation


class Protocol(ABC):
    """Reads parameters, and writes answers and errors."""

    names: ClassVar[Mapping[str, str]] = {}
    """What the protocol's services call the errors that all share."""

    @abstractmethod
    def parameters(self, operation: Operation, request: Request, form: Mapping[str, str]) -> Any:
        """Return the call's parameters, unchecked. Raises ``ApiError``. ``form``: a query request's."""

    @abstractmethod
    def answer(self, model: Model, operation: Operation, value: Mapping[str, Any], request_id: str) -> Reply:
        """Return the reply of a call that was served; ``value`` is of its output's shape."""

    @abstractmethod
    def failure(self, model: Model | None, error: ApiError, request_id: str) -> Reply:
        """Return the reply of a call that failed. ``model``: None where no service was found."""
