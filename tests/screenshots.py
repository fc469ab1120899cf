"""Regenerates docs/images from a running lab with the household: `make screenshots`, or `LAB=NAME` for another.

The recording shows real commands with their real output. Only the typing is simulated, and long waits are shortened.
"""

import argparse
import os
import shlex
import shutil
import subprocess
import tempfile
from pathlib import Path

from rpiomega_lab import household, ingress, state
from rpiomega_lab.cloud import apis
from tests.lab import browser

IMAGES = Path(__file__).resolve().parents[1] / "docs" / "images"
PHONE = (360, 702)  # pixels
COLOUR_SCHEMES = {"dark": 0, "light": 1}  # Blink's PreferredColorScheme
TERMINAL = "140x32"  # `status` needs this width with backups
COMMANDS = ("rpiomega deploy", "rpiomega ps", "rpiomega status")
TYPIST = r"""
set -e
for command in "$@"; do
  printf '\033[32m~/household\033[0m $ '
  for word in $command; do sleep 0.4; printf '\033[1m%s\033[0m ' "$word"; done
  sleep 0.4; echo
  $command
  echo; sleep 2
done
touch succeeded
"""


def screenshot_dashboard(lab, folder, environment):
    """Write dashboard-light.png and dashboard-dark.png: https://CLUSTER.local on a phone."""
    page = folder / "dashboard.html"
    password = subprocess.check_output(["rpiomega", "dashboard", "--password"], env=environment, text=True).strip()
    page.write_text(ingress.dashboard(lab, password))
    for name, scheme in COLOUR_SCHEMES.items():
        options = ["--force-device-scale-factor=2", f"--blink-settings=preferredColorScheme={scheme}"]
        browser.screenshot(page, folder, IMAGES / f"dashboard-{name}.png", *PHONE, *options)


def record_terminal(lab, environment):
    """Deploy the household again, and write terminal.svg."""
    project = Path(household.prepare(lab)[0][0]).parent
    script = shlex.join(["sh", "-c", TYPIST, "sh", *COMMANDS])
    options = ["--screen-geometry", TERMINAL, "--template", "window_frame", "--theme", "base16_default_dark"]
    options += ["--min-frame-duration", "300", "--max-frame-duration", "2000", "--loop-delay", "6000"]
    (project / "succeeded").unlink(missing_ok=True)
    # termtosvg stops recording at the end of its input, and does not pass on the script's exit code.
    command = ["termtosvg", "terminal.svg", "--command", script, *options]
    with subprocess.Popen(command, stdin=subprocess.PIPE, cwd=project, env=environment) as recorder:
        recorder.wait()
    if not (project / "succeeded").exists():
        raise SystemExit(f"a recorded command has failed on the lab {lab.name}: see its output above")
    shutil.copy(project / "terminal.svg", IMAGES)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("lab")
    lab = state.existing(parser.parse_args().lab)
    environment = os.environ | apis.environment(lab) | {"RPIOMEGA_SITE": str(lab.site_file), "TERM": "xterm-256color"}
    IMAGES.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as folder:
        screenshot_dashboard(lab, Path(folder), environment)
        record_terminal(lab, environment)


if __name__ == "__main__":
    main()
