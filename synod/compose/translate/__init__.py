"""The normalized model of a Compose project, as the members that the cluster runs. PURE.

Every key takes effect, is refused (``Unfit``), or is named in a note with its effect. ``section`` sees to
that: what no module here has read is looked up in ``unheld``, and refused if it is not there either.
"""

from synod.compose.translate.members import Translated, translate

__all__ = ["Translated", "translate"]
