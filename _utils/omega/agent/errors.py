"""The errors that end a step on a board."""

from omega.system.errors import Cancelled as Cancelled
from omega.system.errors import Failure

StepError = Failure
