"""Whether the swarm's services run, as a manager sees them."""

from __future__ import annotations

import dataclasses
from typing import Any

from rpiomega.node import answers, api, job_steps
from rpiomega.node.step import Diff, Step, StepError

FAILED = ("failed", "rejected")
NO_IMAGE = "No such image"


class Services(Step):
    """Waits until all services run. Changes nothing, and one that does not run is no error.

    `data`: ``services``: name -> answers.Service.
    """

    name = job_steps.Services.step
    args: job_steps.Services

    def check(self) -> Diff:
        def look() -> tuple[bool, str]:
            found, problem = self._services()
            if found is None:
                return False, problem
            self.data["services"] = {name: dataclasses.asdict(one) for name, one in found.items()}
            late = {name: one for name, one in found.items() if one.running < one.desired}
            # Waiting does not help if no registry has the image.
            return all(NO_IMAGE in one.error for one in late.values()), ", ".join(late)

        try:
            self.board.wait("the services to run", look, self.args.bound, "", 2.0)
        except StepError as error:
            if "services" not in self.data:
                raise StepError(error.cause, "on this node: docker service ls") from None
        return Diff()

    def _services(self) -> tuple[dict[str, answers.Service] | None, str]:
        found, problem = api.docker(self.board, "/services?status=true")
        tasks, other = api.docker(self.board, "/tasks")
        if found is None or tasks is None:
            return None, problem or other
        return {one["Spec"]["Name"]: service(one, tasks) for one in found}, ""


def service(one: dict[str, Any], tasks: list[dict[str, Any]]) -> answers.Service:
    """Return what is known of a service from its entry and the tasks of all services."""
    status = one.get("ServiceStatus") or {}
    own = sorted((task for task in tasks if task["ServiceID"] == one["ID"]), key=lambda task: task["CreatedAt"])
    errors = [task["Status"].get("Err") for task in own if task["Status"].get("Err")]
    image = one["Spec"]["TaskTemplate"].get("ContainerSpec", {}).get("Image", "").partition("@")[0]
    running = status.get("RunningTasks", 0)
    # The engine counts no task of a global service while all of them wait to be started again.
    desired = max(
        status.get("DesiredTasks", 0), int(bool(own) and not running and own[-1]["Status"]["State"] in FAILED)
    )
    return answers.Service(running, desired, errors[-1] if errors else "", image)
