"""The state machine. Most steps of a sequence are about one app, so that they build on each other."""

from hypothesis import assume
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from tests.search import owner
from tests.search.home import APPS, HOST_PATHS, MASTER, NODES, STORAGE, WORKER, volume_of
from tests.search.household import Cut


def weighted(weights):
    return st.sampled_from([value for value, weight in weights.items() for _ in range(weight)])


def cuts(*steps):
    """Cut about half of the commands. `steps`: the `range` in which the command changes data."""
    victims = weighted({"": 4, "all": 2, "workstation": 2, "space": 1, MASTER: 1, WORKER: 1})
    afterwards = weighted({None: 8, "backup": 4, "restart": 2, "no disk": 2, **dict.fromkeys(range(1, 30, 5), 1)})
    cut = st.builds(Cut, st.sampled_from(range(*steps)), victims, afterwards)
    return st.tuples(st.booleans(), cut).map(lambda pair: pair[1] if pair[0] else None)


which_app = weighted({0: 8, 1: 1, 2: 1})
first_use = weighted({"own": 7, "library": 3, "shared": 1, "ro": 1, "": 1})
second_use = weighted({"": 6, "own": 5, "library": 1, "shared": 1, "ro": 1})
any_use = weighted({"own": 3, "shared": 1, "ro": 1, "": 1})
grants = weighted({(): 4, ("socket",): 1, ("public",): 2, ("socket", "public"): 1})
allow = weighted({"": 2, " --allow=all": 1})
nodes = st.sampled_from(NODES)


def mounts_of(app, uses):
    return {path: use for path, use in zip(HOST_PATHS[app], uses) if use}


class Search(RuleBasedStateMachine):
    """The invariants are checked by each step of the `Household`."""

    def __init__(self, home):
        super().__init__()
        self.home = home
        self.apps = APPS

    def node(self, which):
        return self.home.node_of(self.apps[which]) or MASTER

    @initialize(
        is_simplest=weighted({True: 1, False: 9}),
        apps=st.permutations(APPS),
        node=nodes,
        is_crowded=weighted({True: 3, False: 2}),
        projects=st.tuples(*[st.tuples(st.tuples(first_use, second_use), grants)] * len(APPS)),
        old_host=weighted({"": 4, MASTER: 1, WORKER: 1}),
        attempts=st.lists(st.tuples(st.booleans(), cuts(60, 260)), max_size=2),
    )
    def move_in(self, is_simplest, apps, node, is_crowded, projects, old_host, attempts):
        """
        Start with something to go back to. In a crowded home the mounts overlap, and few apps can move.

        With an `old_host`, the first app is imported from there, after some `attempts` that are undone or cut.
        """
        assume(not is_simplest)  # Hypothesis begins with the first value of every choice
        self.home.counts["sequences"] += 1
        self.apps = apps
        if old_host:
            self.home.run_original(apps[0], old_host)
            for differs, cut in attempts:
                self.home.import_original(node, differs, cut=cut)
                if self.home.troubled_steps:
                    self.home.repair()
            self.home.import_original(node)
        for app, (uses, granted) in zip(apps, projects):
            if app not in self.home.projects:
                self.home.deploy(app, mounts_of(app, uses if is_crowded else uses[:1]), grants=granted, node=node)
        self.home.add_files()
        self.home.run(f"backup now {node}")
        self.home.update(apps[0])

    @rule(
        which=which_app,
        uses=st.tuples(any_use, second_use),
        granted=grants,
        variable=st.sampled_from([0, 1]),
        image=weighted({"": 4, "good": 1, "bad": 1}),
        cut=cuts(60),
    )
    def deploy(self, which, uses, granted, variable, image, cut):
        app = self.apps[which]
        self.home.deploy(app, mounts_of(app, uses), grants=granted, variable=variable, image=image, cut=cut)

    @rule(which=which_app, variable=st.sampled_from([None, 2]), cut=cuts(60))
    def deploy_from_second_checkout(self, which, variable, cut):
        self.home.deploy_from_second_checkout(self.apps[which], variable, cut=cut)

    @rule(which=which_app, cut=cuts(50))
    def good_update(self, which, cut):
        self.home.update(self.apps[which], cut=cut)

    @rule(which=which_app, is_uploading=st.booleans(), cut=cuts(100))
    def bad_update(self, which, is_uploading, cut):
        self.home.update(self.apps[which], is_bad=True, is_uploading=is_uploading, cut=cut)

    @rule(which=which_app, back=st.sampled_from(range(4)), allow=allow, cut=cuts(50))
    def rollback(self, which, back, allow, cut):
        self._roll_back(self.apps[which], back, False, allow, cut)

    @rule(which=which_app, back=st.sampled_from(range(4)), allow=allow, cut=cuts(120))
    def rollback_with_data(self, which, back, allow, cut):
        self._roll_back(self.apps[which], back, True, f" --with-data{allow}", cut)

    def _roll_back(self, app, back, needs_data, options, cut):
        versions = owner.history(self.home.world, app)
        numbers = [item.number for item in versions if (item.data_time if needs_data else not item.is_current)]
        if numbers:
            self.home.run(f"rollback {app} {numbers[-1 - back % len(numbers)]}{options}", cut=cut)
        else:
            self.home.update(app)

    @rule(which=which_app, kind=weighted({"now": 3, "first": 1}), cut=cuts(50))
    def backup(self, which, kind, cut):
        self.home.run(f"backup {kind} {self.node(which)}", cut=cut)

    @rule(which=which_app, allow=allow, cut=cuts(30, 160))
    def restore(self, which, allow, cut):
        self.home.run(f"restore app {self.apps[which]}{allow}", cut=cut)

    @rule(which=which_app, clears_the_way=st.booleans(), cut=cuts(50, 210))
    def move(self, which, clears_the_way, cut):
        for app in self.apps:
            if clears_the_way and HOST_PATHS[app][1] in self.home.projects[app].mounts:
                self.home.deploy(app, mounts_of(app, ["own"]))
        self.home.run(f"move {self.apps[which]} --to {WORKER if self.node(which) == MASTER else MASTER}", cut=cut)

    @rule(which=which_app, action=weighted({"restore": 3, "rm": 1}), index=st.sampled_from(range(-4, 0)), cut=cuts(100))
    def kept(self, which, action, index, cut):
        self.home.kept(action, self.apps[which], index, cut=cut)

    @rule(which=which_app, line=weighted({"restart {}": 2, "rm {}": 1, "rm {} --volumes": 1}), cut=cuts(30))
    def restart_or_remove(self, which, line, cut):
        app = self.apps[which]
        node = self.node(which)
        self.home.run(line.format(app), cut=cut)
        if line.startswith("rm"):  # or else its other commands would be refused
            self.home.deploy(app, self.home.projects[app].mounts, node=node)

    @rule(which=which_app, cut=cuts(80))
    def export(self, which, cut):
        self.home.export(self.apps[which], cut=cut)

    @rule(which=which_app, loses_worker=st.booleans(), node=nodes, allow=allow, cut=cuts(50))
    def rebuild(self, which, loses_worker, node, allow, cut):
        app = self.apps[which]
        if loses_worker and self.node(which) == WORKER and not self.home.troubled_steps:
            self.home.restore_elsewhere(app)
            self.home.deploy(app, self.home.projects[app].mounts, variable=1)  # without its permissions
        self.home.rebuild(f"--data {app}={node}{allow}" if self.home.has_copies(app) else "", cut=cut)

    @rule(days=weighted({0: 3, 1: 1, 13: 1, 15: 2}), is_careless=weighted({False: 2, True: 1}))
    def live(self, days, is_careless):
        if is_careless:
            self.home.delete_files()
        self.home.add_files()
        if days:
            self.home.pass_days(days)

    @rule(
        event=weighted({"new": 4, "absent": 1, "full": 2, "offline": 1}),
        is_elsewhere=weighted({False: 3, True: 1}),
        place=st.sampled_from(range(6)),
        free=st.sampled_from([0, 20_000, 100_000]),
    )
    def disk(self, event, is_elsewhere, place, free):
        node = next(node for node in NODES if (node != self.node(0)) == is_elsewhere)
        disks = list(self.home.world.nodes[node].disks)
        if event == "new":
            parents = [volume_of(self.apps[0]), *(path for path in HOST_PATHS[self.apps[0]] if STORAGE not in path)]
            self.home.mount_disk(node, f"{parents[place % len(parents)]}/disk2")
        elif event == "absent":
            self.home.boot_without(node, disks[place % len(disks)])
        elif event == "full":
            self.home.fill(node, ("/", STORAGE)[place % 2], free)
        else:
            self.home.set_bucket(False)

    @precondition(lambda self: self.home.troubled_steps)
    @rule()
    def repair(self):
        self.home.repair()

    @invariant()
    def troubles_end(self):
        if self.home.troubled_steps > 3:  # nearly all commands are refused meanwhile
            self.home.repair()

    def teardown(self):
        try:
            if self.home.troubled_steps and not self.home.failure:
                self.home.repair()
        finally:
            self.home.close()
