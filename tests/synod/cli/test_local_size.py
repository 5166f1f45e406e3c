"""The agents of one machine share it."""

from pathlib import Path

from agent.host.size import Size
from synod.local import LocalCluster
from synod.local.size import share
from synod.local.state import StateFile


def test_a_machine_is_divided_by_the_number_of_agents() -> None:
    assert share(1, Size(8192, 16000)) == (8192, 16000)
    assert share(3, Size(8192, 16000)) == (2730, 5333)
    assert share(64, Size(2048, 4000)) == (256, 128), "room for a task or two, however many there are"
    cpu, memory = share(2)
    assert cpu >= 256 and memory >= 128


def test_later_agents_offer_as_much_as_the_first(tmp_path: Path) -> None:
    LocalCluster.create(tmp_path / "c", nodes=1, agents=1, agent_size=(700, 900))
    state = StateFile(tmp_path / "c").read()
    assert [(plan.cpu, plan.memory) for plan in state.agents] == [(700, 900)]
    assert (state.agent_cpu, state.agent_memory) == (700, 900)
