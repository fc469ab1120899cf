# make demo        a whole cluster of virtual Pis on this machine     make demo-down   remove it
# make demo-failover  after `make demo`: pull the plug of a replicated app
# make cloud-demo  the same with two cloud nodes, at stand-ins for AWS and Google Cloud; `make demo-down` removes it
# make test        lint, unit tests, the basics with real daemons     make lint        only the linters
# make test-cluster  the tests marked `cluster`, then the journey on virtual Pis; CI runs this and `make test`
#                  STORY=all|none|faults|cloud|upgrade|eviction|restore: the journey's rare stories; by default one
#                  CPUS=0.2: the journey, or the demo, on nodes that get a fifth of a core each
# make test-story  only the stories of STORY, from a save of the journey's lab
# make test-long   the tests marked `long`                            TESTS=FILES      only these, of any of the three
# make test-changed  the long files and fault rows that a change touches, since BASE=COMMIT, for MINUTES=45
# make test-stale  the long files, fault rows and stories whose last green run is oldest, for MINUTES=20
# make test-vm     an emulated arm64 machine in a cluster: real kernel, reboots and power cuts; not in CI
# make faults      faults of a whole cluster on virtual Pis: all, or ONLY=F21,G01
# make search      sequences of commands and power cuts that must lose no file, for MINUTES=30, or from SEED=1
# make nemesis     a random mix of faults with a checked history, SEED=1 MINUTES=30
# make lab-stacks  addresses on virtual Pis of every network stack
# make bench       the benchmarks of docs/explanation/benchmarks.md: all, or ONLY=memory,failover
# make screenshots the README's pictures, from the running demo or from LAB=NAME
# make kitchen     the states in test-kitchen where it is installed, else on virtual Pis of the same roles
# make lock        update the lock files from which the nodes install Python packages
# make clean       remove what was built here (not a running demo)
NODES ?=
RELEASE ?=
CPUS ?=
STORY ?= auto
# Test files run in parallel, the short ones last: most tests wait for real daemons, so four workers fit on two cores.
# Of tests/faults only the tests that need no cluster.
checkers = $(patsubst %,tests/faults/test_%.py,comments delay entries health history moves results search shown table)
TESTS ?= tests/search tests/lab tests/modules tests/unit $(checkers)
WORKERS ?= 4
# Tests start hundreds of Python processes: without cached bytecode each compiles this project again.
unexport PYTHONDONTWRITEBYTECODE
# The household has a variable of this name, and `deploy` asks before a project gets one from the shell.
unexport NODES

journey = tests/lab/test_journey.py
# Of a folder, only the files with the marker: each worker would otherwise import thousands of tests to deselect them.
marked = $(if $(wildcard $(1)/.),$(sort $(shell grep -rl --include='test_*.py' 'mark\.cluster' $(1))),$(1))
daemon_tests = $(filter-out $(journey),$(foreach path,$(TESTS),$(call marked,$(path))))
pytest = .venv/bin/python -m pytest -p tests.phases -rfEs
parallel = -n $(WORKERS) --dist loadfile --no-loadscope-reorder
options = $(if $(NODES),--nodes $(NODES)) $(if $(RELEASE),--release $(RELEASE)) $(if $(CPUS),--cpus $(CPUS))
started := $(shell date +%s)
phase = @echo "$(1): $$(( $$(date +%s) - $(started) )) s after the start"

.PHONY: demo demo-failover cloud-demo demo-down test test-cluster test-long test-vm faults nemesis lint lab-stacks bench
.PHONY: lint-types lint-others test-daemons test-journey test-story test-changed test-stale
.PHONY: search screenshots kitchen lock clean
demo:
	@sh bootstrap/workstation.sh lab
	@.venv/bin/rpiomega lab demo $(options)

demo-failover:
	@sh bootstrap/workstation.sh lab
	@.venv/bin/rpiomega lab failover

cloud-demo:
	@sh bootstrap/workstation.sh cloudlab
	@.venv/bin/rpiomega lab demo --cloud $(options)

demo-down:
	@sh bootstrap/workstation.sh lab
	@.venv/bin/rpiomega lab down
	@sh bootstrap/workstation.sh stop

test:
	@sh bootstrap/workstation.sh test
	$(call phase,workstation ready)
	@$(MAKE) --no-print-directory lint
	$(call phase,lint done)
	@$(pytest) $(parallel) -m 'not cluster and not long' $(TESTS)
	$(call phase,tests done)

# The journey has both cores to itself. A test with both markers is `long`. With CPUS it prints each command's time.
test-cluster:
	@sh bootstrap/workstation.sh test
	@$(MAKE) --no-print-directory --keep-going --jobs=1 started=$(started) test-daemons test-journey

test-daemons:
ifneq ($(daemon_tests),)
	@$(pytest) $(parallel) -m 'cluster and not long' $(daemon_tests)
	$(call phase,tests done)
endif

test-journey:
ifneq ($(filter tests/lab tests/lab/ $(journey),$(TESTS)),)
	@RPIOMEGA_CPUS=$(CPUS) RPIOMEGA_STORY=$(STORY) $(pytest) $(if $(CPUS),-s) $(journey)
	$(call phase,journey done)
endif

test-story:
	@sh bootstrap/workstation.sh test
	@RPIOMEGA_STORY=$(STORY) $(pytest) -m story $(journey)

test-long: WORKERS = 2
test-long:
	@sh bootstrap/workstation.sh test
	@$(pytest) $(parallel) -m long $(TESTS)

test-changed:
	@sh bootstrap/workstation.sh test
	@.venv/bin/python -m tests.stale --changed --minutes $(or $(MINUTES),45) $(if $(BASE),--base $(BASE))

test-stale:
	@sh bootstrap/workstation.sh test
	@.venv/bin/python -m tests.stale --minutes $(or $(MINUTES),20)

# Each test is a step that needs the previous ones.
test-vm:
	@sh bootstrap/workstation.sh vm
	@$(pytest) --exitfirst --verbose tests/vm
	@cat $${RPIOMEGA_LAB_DIR:-.lab}/vm-results/figures.json

faults:
	@sh bootstrap/workstation.sh test
	@RPIOMEGA_FAULTS_ONLY=$(ONLY) $(pytest) tests/faults

search:
	@sh bootstrap/workstation.sh test
	@PYTHONHASHSEED=0 PYTHONPATH=tests .venv/bin/python -m tests.search --minutes $(or $(MINUTES),30) $(if $(SEED),--seed $(SEED))

nemesis:
	@sh bootstrap/workstation.sh test
	@.venv/bin/python -m tests.faults.nemesis --seed $(or $(SEED),1) --minutes $(or $(MINUTES),30)

lint:
	@test -x .venv/bin/mypy || sh bootstrap/workstation.sh test
	@$(MAKE) --no-print-directory --jobs=2 lint-types lint-others

lint-types:
	.venv/bin/mypy

lint-others:
	.venv/bin/ruff check .
	.venv/bin/ruff format --check .
	.venv/bin/python -m tests.plain_code
	.venv/bin/lint-imports --no-logo --no-cache
	.venv/bin/python -m pytest -qq --noconftest tests/unit/project/test_import_rules.py
	.venv/bin/yamllint --strict .
	.venv/bin/salt-lint $$(git ls-files '*.sls' ':!pillar/site.example.sls')
	.venv/bin/mkdocs build --strict

lab-stacks:
	@sh bootstrap/workstation.sh test
	@RPIOMEGA_STACKS=$${RPIOMEGA_STACKS:-all} $(pytest) tests/lab/test_network_stacks.py

bench:
	@sh bootstrap/workstation.sh bench
	@.venv-bench/bin/python -m tests.bench $(if $(ONLY),--only $(ONLY))

screenshots:
	@sh bootstrap/workstation.sh screenshots
	@PATH=$(CURDIR)/.venv-screenshots/bin:$$PATH python -m tests.screenshots $(or $(LAB),demo)

# The lab runs the same checks as the suites of .kitchen.yml. If one fails, the lab stays up for you to look at.
kitchen:
	@sh bootstrap/workstation.sh lab
	@if command -v kitchen >/dev/null; then kitchen test; else \
	  echo "test-kitchen is not installed (docs/reference/lab.md): virtual Pis instead"; \
	  for nodes in 1 4; do \
	    .venv/bin/rpiomega lab demo --name kitchen --nodes $$nodes && .venv/bin/rpiomega lab down --name kitchen || exit 1; \
	  done; fi

# uv's other settings are in pyproject.toml. onedir.txt has one version of each library, because the pip that
# installs it runs on another Python than Salt does.
locks = salt/rpiomega/locks
compile = .venv/bin/uv pip compile --quiet --upgrade
lock:
	@sh bootstrap/workstation.sh lock
	for input in $(filter-out %/onedir.in,$(wildcard $(locks)/*.in)); do \
	  $(compile) --python-version 3.9 $$input -o $${input%.in}.txt || exit 1; done
	$(compile) --no-deps --python-version 3.11 --fork-strategy fewest $(locks)/onedir.in -o $(locks)/onedir.txt

clean:
	rm -rf .venv .venv-* .mypy_cache .pytest_cache .ruff_cache .hypothesis build dist *.egg-info
	find . -name __pycache__ -not -path './.git/*' -prune -exec rm -rf {} +
