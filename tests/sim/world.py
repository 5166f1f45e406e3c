"""The simulated cluster, with the checkers of its nodes' internals."""

from synod.testing.sim import world
from tests.sim.divergence import ChainWatch
from tests.sim.finality import Finality
from tests.sim.options import Options
from tests.sim.watch import Watch
from tests.sim.wrong_clocks import WrongClocks


class World(world.World):
    options: Options
    watch: Watch

    def __init__(self, options: Options, *, trace: bool = False, digest: bool = False) -> None:
        super().__init__(options, trace=trace, digest=digest)
        self.watch, self.finality = (ChainWatch if options.divergence else Watch)(self), Finality(self)
        self.wrong_clocks = WrongClocks(self)
        self.holders_are_cut_off = False
        """True if a permanent fault has hit a node that lease renewals pass through."""

    def violate(self, rule: str, text: str) -> None:
        # Once a voter has lost its promises unnoticed, its peers do send what the protocol rules out.
        if (self.options.divergence, rule) != ("put_back", "a correct node is never taken for a wrong one"):
            super().violate(rule, text)
