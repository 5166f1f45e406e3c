"""A certificate that could not be opened is asked for again."""

from unittest.mock import AsyncMock

from balancer.certificates import Certificates
from cluster.records import Listener
from journal.errors import PermissionDenied


async def test_a_certificate_passes_from_a_deleted_listener_to_the_next(tmp_path, monkeypatch):
    certificates = Certificates(AsyncMock(), AsyncMock(**{"renew.return_value": ""}), tmp_path)
    monkeypatch.setattr(
        certificates, "_fetch", AsyncMock(side_effect=[PermissionDenied("it is gone"), "PEM"])
    )
    for name, is_served in (("deleted", False), ("next", True)):
        await certificates.refresh([Listener(id=name, balancer="b", port=443, certificates=("shop",))])
        assert certificates.has("shop") == is_served == (not certificates.troubles)
