"""The options of `cmkms cluster activate`, which its several procedures share."""

from msgspec import Struct

from cmkms.core.votes.hrs import HRS


class ActivationOptions(Struct, frozen=True):
    """The command-line options of `cmkms cluster activate`."""

    source: list[str]
    above: HRS | None
    never_signed: bool
    without: list[str]
    home: str | None
    yes: bool
    confirm: str | None

    @property
    def is_unattended(self) -> bool:
        """Whether nobody can accept a warning: `--yes` suppresses the prompts, and `--confirm` was not given."""
        return self.yes and self.confirm is None

    @property
    def names_starting_point(self) -> bool:
        return bool(self.source) or self.above is not None or self.never_signed
