"""Why a machine has no sandbox for processes."""

from agent.sandbox.process import explained

DENIED = "bwrap: loopback: Failed RTM_NEWADDR: Operation not permitted"


def test_an_error_of_bubblewrap_names_its_usual_cause():
    assert "AppArmor" in explained(DENIED, is_restricted=True) and DENIED in explained(
        DENIED, is_restricted=True
    )
    assert explained(DENIED, is_restricted=False) == DENIED
    assert "0.8 or later" in explained("bwrap: Unknown option --disable-userns", is_restricted=True)
