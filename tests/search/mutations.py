"""Changes of the product that bring former faults back. They show that the search and its oracle would notice."""

from dataclasses import replace

from omega.apps.data import model, scope, store
from omega.apps.run import journal
from omega.plans import approval, restore
from omega.system import files, mounts
from rpiomega.apps.deploy import deployed_files
from tests.search.home import within


def rewind_former_paths(patch):
    """D1: earlier data replaces the paths that only the earlier version has owned."""
    original = scope.for_replacement
    patch.setattr(scope, "for_replacement", lambda old, new, *args, **kwargs: original(new, new, *args, **kwargs))
    patch.setattr(scope, "require_replaceable", lambda *_: None)


def overlook_inner_disks(patch):
    """D2: a disk in an app's paths passes for a directory."""
    table = mounts.table
    fstab = mounts.fstab

    def without_disk(entries):
        return {point: entry for point, entry in entries.items() if not point.endswith("/disk2")}

    patch.setattr(mounts, "table", lambda *args: without_disk(table(*args)))
    patch.setattr(mounts, "fstab", lambda *args: without_disk(fstab(*args)))


def restore_without_journal(patch):
    """D3: nothing records that a restore is between its paths."""
    original = journal.ReleaseJournal.enter

    def enter(entry, phase):
        return replace(entry, phase=phase) if entry.starts and phase in journal.RENAMING else original(entry, phase)

    patch.setattr(journal.ReleaseJournal, "enter", enter)


def overlook_neighbours(patch):
    """D4: all that is below a mount counts as the app's."""
    original = scope.foreign_claims
    patch.setattr(scope, "foreign_claims", lambda app: [claim for claim in original(app) if not claim.app])


def skip_nested_paths(patch):
    """D5: the checkpoint of an update lacks a path that is inside another app's mount."""
    original = scope.for_update

    def for_update(old, new):
        data_plan = original(old, new)
        outer = [claim.path for claim in scope.foreign_claims(new.name) if claim.app]
        return replace(
            data_plan, trees=[tree for tree in data_plan.trees if not any(within(tree.path, p) for p in outer)]
        )

    patch.setattr(scope, "for_update", for_update)


def delete_new_files(patch):
    """D6: after a rewind, new files are only in a checkpoint that expires."""

    def displace(app, paths, *_, **__):
        for path in (path for entries in paths.values() for path in entries):
            files.remove_tree(path)

    patch.setattr(store, "displace", displace)
    expire_edits(patch)


def open_gate(patch):
    """D9: an earlier version gets its permissions back."""
    patch.setattr(approval, "admit", lambda cluster, current, target, allow=(): approval.Admission(target, []))


def expire_edits(patch):
    """The data from before a rollback expires, with the only copy of what was edited since the update."""
    original = model.Checkpoint.expires.fget

    def expires(checkpoint):
        return checkpoint.created + model.LIFETIME if checkpoint.reason == model.ROLLBACK else original(checkpoint)

    patch.setattr(model.Checkpoint, "expires", property(expires))


def prune_early(patch):
    """Only the two newest checkpoints of updates stay."""
    original = store.prune

    def prune(app):
        original(app)
        if not journal.phase(app.name):
            for checkpoint in [item for item in store.read_all(app.name) if item.reason == model.UPDATE][:-2]:
                store.delete(app, checkpoint)

    patch.setattr(store, "prune", prune)


def skip_libraries(patch):
    """A restore adds nothing to a library that has a file."""
    original = restore.Stage
    patch.setattr(restore, "Stage", lambda backup, release, libraries: original(backup, release))


def trust_any_checkout(patch):
    """An outdated checkout undoes a deployment."""
    patch.setattr(deployed_files, "require_seen", lambda *_: None)


MUTATIONS = {
    "D1": rewind_former_paths,
    "D2": overlook_inner_disks,
    "D3": restore_without_journal,
    "D4": overlook_neighbours,
    "D5": skip_nested_paths,
    "D6": delete_new_files,
    "D9": open_gate,
    "expiry": expire_edits,
    "pruning": prune_early,
    "library": skip_libraries,
    "checkout": trust_any_checkout,
}
