"""The section `monitoring` of the site file."""

from __future__ import annotations

from pydantic import Field

from rpiomega.site.values import Email, Host, Line, MonitoringFile, Name, Section

MONITORING_MASTER_MEMORY_MB = 1500  # with less, Prometheus beside the Salt master leaves too little for apps


class EmailReceiver(Section):
    """Alerts by email."""

    to: Email = Field(description="Recipient.")
    sender: Email = Field("", description="Sender; empty: the recipient.")
    server: Host = Field(description="SMTP server.")
    port: int = Field(587, ge=1, le=65535, description="Port of the SMTP server.")
    user: Line = Field("", description="SMTP user; empty: no authentication.")
    password: MonitoringFile = Field("", description="File with the SMTP password.")


class TelegramReceiver(Section):
    """Alerts by a Telegram bot."""

    token: MonitoringFile = Field(description="File with the bot's token.")
    chat: int = Field(description="ID of the chat.")


class Alerts(Section):
    """The receivers of alerts. Files are in the master's /etc/rpiomega/secrets/monitoring, with mode 0600."""

    ntfy: MonitoringFile = Field("", description="File with the URL of an ntfy topic.")
    webhook: MonitoringFile = Field("", description="File with a URL that accepts Alertmanager's webhook.")
    email: EmailReceiver | None = Field(None, description="Email settings.")
    telegram: TelegramReceiver | None = Field(None, description="Telegram settings.")


class Monitoring(Section):
    """Metrics, their history, and alerts. Monitoring is on while this section is present, even as `monitoring: {}`."""

    node: Name = Field("", description="Node at home that keeps the history and sends the alerts; unset: the master.")
    history: bool = Field(
        True, description="`false`, for one small board: no Prometheus, and alerts only on backups, drills and updates."
    )
    alerts: Alerts = Alerts()
    heartbeat: MonitoringFile = Field(
        "", description="File with a URL that is requested regularly, so that its service notices a silent cluster."
    )

    @property
    def secret_files(self) -> dict[str, str]:
        """Return key -> file name, for the keys of this section that name a file on the master."""
        alerts = self.alerts
        files = {"alerts.ntfy": alerts.ntfy, "alerts.webhook": alerts.webhook, "heartbeat": self.heartbeat}
        if alerts.email:
            files["alerts.email.password"] = alerts.email.password
        if alerts.telegram:
            files["alerts.telegram.token"] = alerts.telegram.token
        return {key: name for key, name in files.items() if name}

    @property
    def receivers(self) -> set[str]:
        """Return the names of the configured receivers in Alertmanager, which include ``heartbeat``."""
        return {name for name, value in {**self.alerts.model_dump(), "heartbeat": self.heartbeat}.items() if value}
