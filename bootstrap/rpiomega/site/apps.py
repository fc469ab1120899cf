"""The section `apps` of the site file."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from rpiomega.site.values import AppAddress, IngressName, Name, PermissionName, ProjectPath, Section, UserVariable


class ListedApp(Section):
    """A Compose project in the site folder, and your answers to `rpiomega deploy`, which writes this entry.

    A missing answer leaves the deployed app as it is. `rpiomega apply` ignores this section.
    """

    files: list[ProjectPath] = Field(min_length=1, description="Compose files, relative to the site file.")
    env_files: list[ProjectPath] = Field([], description="As `--env-file`; default: `.env` beside the first file.")
    profiles: list[str] = Field([], description="As `--profile`.")
    variables: dict[UserVariable, str] = Field(
        {}, description="Values for the variables of the shell that differ between users, if the files use them."
    )
    kind: Literal["app", "stack"] | None = Field(None, description="As `--kind`.")
    node: Name | None = Field(
        None, description="Node of the first deployment. Then the app stays with its data: use `rpiomega move`."
    )
    ingress: IngressName = Field("", description="As `--ingress`.")
    address: AppAddress = Field("", description="As `--address`.")
    proxy: Literal["ingress"] | None = Field(None, description="As `--proxy`; a proxy that stays has an `address`.")
    replicate: Literal["auto", "manual", "off"] | None = Field(None, description="As `--replicate`.")
    update: Literal["auto", "off"] | None = Field(None, description="As `--update`.")
    with_registry_auth: bool = Field(False, description="As `--with-registry-auth`.")
    allow: list[PermissionName] = Field([], description="As `--allow`: the permissions that you have given.")
