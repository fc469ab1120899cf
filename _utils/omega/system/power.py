"""Commands that reboot or power off a node after a second, so that the caller can still send its reply."""

# By default a timer may elapse up to a minute late (systemd.timer(5), AccuracySec).
_DELAYED = "systemd-run --quiet --collect --on-active=1 --timer-property=AccuracySec=100ms"

REBOOT = f"{_DELAYED} systemctl reboot"
POWEROFF = f"{_DELAYED} systemctl poweroff"
