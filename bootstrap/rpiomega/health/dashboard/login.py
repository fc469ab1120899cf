"""The password of the household's page: sessions, and a limit on guesses."""

from __future__ import annotations

import hmac
import math
import threading
import time
from collections.abc import Callable

from werkzeug.exceptions import TooManyRequests

MAX_GUESSES = 10  # wrong passwords within GUESS_WINDOW
GUESS_WINDOW = 600.0  # seconds


class Login:
    """Checks passwords and session cookies. Thread-safe.

    All clients share one limit, because a device in the LAN can take any number of addresses.

    :param session_key: a secret of all managers. A cookie that depended only on the password would be a way to guess
        it without a limit
    :ivar token: the value of the session cookie; a new password ends all sessions
    """

    def __init__(self, password: str, session_key: bytes, clock: Callable[[], float] = time.monotonic):
        self.token = hmac.new(session_key, password.encode(), "sha256").hexdigest()
        self._password = password
        self._clock = clock
        self._failures: list[float] = []
        self._lock = threading.Lock()

    def is_session(self, cookie: str) -> bool:
        """Return whether a cookie comes from a login with the current password."""
        return hmac.compare_digest(cookie.encode(), self.token.encode())

    def try_password(self, guess: str) -> bool:
        """Return whether `guess` is the password.

        :raises TooManyRequests: the limit is reached; also for the right password, or the answer would reveal it
        """
        with self._lock:
            now = self._clock()
            self._failures = [failure for failure in self._failures if now - failure < GUESS_WINDOW]
            if len(self._failures) >= MAX_GUESSES:
                raise TooManyRequests(retry_after=math.ceil(self._failures[0] + GUESS_WINDOW - now))
            if hmac.compare_digest(guess.strip().encode(), self._password.encode()):
                return True
            self._failures.append(now)
            return False
