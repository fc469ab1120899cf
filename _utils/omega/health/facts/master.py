"""The section ``master``: the records of the apps and stacks, and the site and formula that the master serves."""

from __future__ import annotations

from omega.agent.board import Board
from omega.apps.images import image_versions
from omega.apps.records import record_store, update_journal
from omega.backup import saved
from omega.board.formula import formula_tree
from omega.health.facts.model import Deployment, DomainCertificate, FactsRequest, MasterFacts
from omega.health.facts.swarm import Engine
from omega.ingress.certificate import read_certificate
from omega.system import formats, layout


def read(board: Board, request: FactsRequest, engine: Engine) -> MasterFacts:
    """Return the section."""
    version = formula_tree.version(board)
    certificate = read_certificate(board, request.domain) if request.domain else None
    return MasterFacts(
        recorded={name: _deployment(text) for name, text in record_store.read_all(board.path(layout.SECRETS)).items()},
        site=formula_tree.served_site(board),
        formula_version=version,
        formula_digest=formula_tree.committed_digest(board.path(layout.FORMULA)) if version else "",
        saved=saved.state(board),
        update_problems=update_journal.open_problems() if board.live else [],
        certificate=DomainCertificate(certificate.expires, certificate.renewal_error) if certificate else None,
    )


def _deployment(text: str) -> Deployment:
    try:
        record = record_store.parse(text)
    except (record_store.DamagedRecord, formats.NewerFormat):  # other findings name the cause
        return Deployment()
    if not isinstance(record, record_store.AppRecord) or not record.services:
        return Deployment(deployed=record.created)
    main = next((forward.service for forward in record.version.forwards), min(record.services))
    image = record.services[main]["image"].partition("@")[0]
    return Deployment(image_versions.describe(image, image_versions.of(image, {})), record.created)
