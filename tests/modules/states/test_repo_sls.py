"""State repo as Salt renders it."""

import formula_minion
import salt.loader

SIGNERS = ["p@example.com ssh-ed25519 AAAA"]
FORMULA = {"remote": "https://example.com/x.git", "branch": "v1", "signers": SIGNERS, "every": 7}
SITE = {"cluster": "omega", "nodes": {"m": {"address": "10.0.0.1", "roles": ["master"]}}, "formula": FORMULA}


def followed(low):
    """Return the arguments the state gives to `formula.followed`, those of Salt's own left out."""
    (chunk,) = [chunk for chunk in low if chunk["state"] == "formula"]
    return {key: chunk[key] for key in chunk if not key.startswith("__") and key not in ("state", "fun", "order")}


def test_allowing_a_rewrite_changes_no_other_argument(tmp_path, machine_grains):
    opts = formula_minion.options(tmp_path)
    opts.update(id="m", grains={**machine_grains, "id": "m"}, pillar={"rpiomega": SITE})
    show = salt.loader.minion_mods(opts, utils=salt.loader.utils(opts))["state.show_low_sls"]
    plain = followed(show("repo"))
    assert plain["allow_rewrite"] is False
    assert (plain["remote"], plain["rev"], plain["signers"]) == (FORMULA["remote"], "v1", SIGNERS)
    assert followed(show("repo", pillar={"allow_rewrite": True})) == {**plain, "allow_rewrite": True}
