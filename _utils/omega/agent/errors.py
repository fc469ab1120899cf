"""The errors that end a step on a board."""

from omega.system.errors import Cancelled as Cancelled
from omega.system.errors import Failure


class StepError(Failure):
    """A step cannot continue: `message` says what is wrong, `hint` what to do next. Each is one line."""
