"""Which images an import pins, what a manager loads of a copied one, and what replaces it later."""

import io
import json
import tarfile

import pytest

from omega.apps.images import imported, registry_errors
from omega.apps.migrate.survey import Image, Original, OriginalContainer
from omega.system.errors import Failure, Refused
from rpiomega.apps.deploy.build import Builds
from rpiomega.apps.project.compose import Project
from rpiomega.migrate import running_images

CONFIG = f"blobs/sha256/{'a' * 64}"
LAYER = f"{'b' * 64}/layer.tar"
REPEATED = f"{'c' * 64}/layer.tar"
MANIFEST = {"Config": CONFIG, "Layers": [LAYER, REPEATED], "RepoTags": ["traefik:v3"]}
BUILD = {"context": "https://example.org/shop.git"}


def project_of(**services):
    return Project([], {"name": "shop", "services": services}, {}, "", [])


def container(service, digest="", image="web", image_id="1"):
    return OriginalContainer(f"shop-{service}-1", "running", service, image, digest, runs=Image(image_id))


def pins(containers, **services):
    project = project_of(**services)
    found = running_images.containers_of(Original("shop", "/shop", [], [], containers), project)
    return running_images.pins_of(found, project)


def test_only_a_digest_that_means_the_running_image_is_pinned():
    web = {"image": "web"}
    pulled = container("web", "sha256:1")
    assert pins([pulled], web=web, idle=web) == {"web": "web@sha256:1"}
    assert pins([pulled], web={"image": "web@sha256:1"}) == {"web@sha256:1": "web@sha256:1"}
    assert pins([pulled], web={"image": "web@sha256:2"}) == {}
    assert pins([pulled], web={**web, "pull_policy": "never"}) == {}
    assert pins([pulled, container("job", "sha256:2")], web=web, job=web) == {}
    assert pins([container("web")], web=web) == {}
    with pytest.raises(Refused):
        pins([pulled, container("web", image_id="2")], web=web)


@pytest.mark.parametrize(
    ("service", "options", "outcome"),
    [
        ({"build": BUILD}, {}, "kept"),
        ({"build": BUILD}, {"forced": ["web"]}, "built"),
        ({"build": BUILD}, {"pull": True}, "built"),
        ({"image": "web", "pull_policy": "always"}, {"forced": ["web"]}, "kept"),
        ({"image": "web"}, {"pull": True}, "pulled"),
        ({"image": "web"}, {"pull": True, "unavailable": ["web"]}, "kept"),
        ({"image": "web", "pull_policy": "never"}, {"pull": True}, "kept"),
    ],
)
def test_a_copied_image_is_replaced_only_on_request(service, options, outcome):
    builds = Builds(project_of(web=service), copied=["web"], **options)
    found = {"kept": builds.imported, "built": builds.specs, "pulled": builds.unbuilt_images}
    assert [key for key, services in found.items() if services] == [outcome]


def archive(manifest=(MANIFEST,)):
    files = {CONFIG: b"{}", LAYER: b"x" * 700, "manifest.json": json.dumps(manifest).encode()}
    files |= dict.fromkeys(["index.json", "oci-layout", "repositories", "../outside"], b"traefik")
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, target in {REPEATED: f"../{LAYER}", f"{'d' * 64}.json": "/etc/hostname"}.items():
            link = tarfile.TarInfo(name)
            link.type = tarfile.SYMTYPE
            link.linkname = target
            tar.addfile(link)
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


def retagged(content):
    return b"".join(imported.retagged(io.BytesIO(content), "ours:latest"))


def test_a_manager_gets_the_layers_of_an_archive_and_none_of_its_names():
    result = retagged(archive())
    assert b"traefik" not in result
    with tarfile.open(fileobj=io.BytesIO(result)) as tar:
        assert sorted(tar.getnames()) == sorted([CONFIG, LAYER, REPEATED, "manifest.json"])
        assert tar.extractfile(REPEATED).read() == b"x" * 700
        assert json.load(tar.extractfile("manifest.json")) == [{**MANIFEST, "RepoTags": ["ours:latest"]}]


@pytest.mark.parametrize(
    "content",
    [archive()[:2000], b"no archive" * 100, archive([MANIFEST] * 2), archive([{**MANIFEST, "Config": "../outside"}])],
    ids=["cut", "text", "two images", "path"],
)
def test_an_invalid_archive_is_refused(content):
    with pytest.raises(Failure, match="invalid"):
        retagged(content)


@pytest.mark.parametrize(("tag", "step"), [("0123456789ab", "rpiomega deploy"), ("imported-a-b", "help import images")])
def test_the_hint_for_a_lost_image_says_to_deploy_only_if_that_builds_it(tag, step):
    problem = registry_errors.RegistryProblem(registry_errors.OTHER, "manifest unknown")
    assert step in problem.failure(f"192.0.2.1:5490/shop/web:{tag}@sha256:{'a' * 64}", "pi1").hint
