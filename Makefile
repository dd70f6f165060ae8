# Run `make` to list the main tasks. Only install and test-all change the system; the others use $(VENV).
# There are two stamp files: the demo needs only the runtime dependencies, and developers get the rest on top.

VENV ?= .venv
PYTHON ?=
ifneq ($(words $(VENV)),1)
$(error VENV is "$(VENV)", but make cannot handle paths with spaces; choose another, as in make VENV=/tmp/venv)
endif

# Without cached bytecode, every test process would recompile the whole package.
unexport PYTHONDONTWRITEBYTECODE

BIN := $(VENV)/bin
PIP_INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check
# Install only hash-pinned wheels, so that no package code runs at install time. The exception is pysyncobj, which has no
# wheel. It is built with the setuptools pinned in requirements/build.txt, without fetching anything.
# The locks are complete, and pip must not resolve them again, because it does not know the override in pyproject.toml.
INSTALL := $(PIP_INSTALL) --require-hashes --only-binary :all: --no-deps
FROM_SOURCE := --no-binary pysyncobj --no-build-isolation --use-pep517
RUNTIME := $(VENV)/.cmkms-runtime
DEV := $(VENV)/.cmkms-dev
PYTEST := $(BIN)/python -m pytest $(PYTEST_ARGS)
# The tests spend about half of their time waiting, so run two workers per core. `make test JOBS=0` runs them serially in
# one process.
JOBS ?= $(shell expr 2 \* $$(nproc))
# Keep the tree's order, in which the quick files come last, so that no worker is left with a long file at the end.
AT_ONCE := -n $(JOBS) --maxprocesses 4 --dist loadfile --no-loadscope-reorder
# These suites run old scripts and inject faults on real and simulated clusters, and account for half of the total test time.
FAULT_SUITES := tests/process/drills/released tests/process/faults tests/process/matrix tests/sim
# The other suites' slowest files run with those, which keeps `make test` well within its three minutes. They are found by
# their marker's text, because `pytest -m` would make every worker import the files that it then leaves out.
HEAVY_FILES = $(sort $(shell grep -rl --include='test_*.py' '^pytestmark = .*pytest\.mark\.heavy' tests))

# Pass SEED, SEEDS, REPLICAS, SECONDS, WITHOUT and OUT to `make sim` as options. Use SIM_ARGS for others, such as --shrink.
SIM_GIVEN = $(if $(SEED),--seed $(SEED)) $(if $(SEEDS),--seeds $(SEEDS)) $(if $(REPLICAS),--replicas $(REPLICAS)) \
	$(if $(SECONDS),--seconds $(SECONDS)) $(if $(WITHOUT),--without $(WITHOUT)) $(if $(OUT),--out $(OUT))

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.SUFFIXES:

##@ To use cmkms

.PHONY: demo
demo: $(RUNTIME) ## to try it: three replicas sign through a crash and a shutdown (DEMO_ARGS=--build-node uses a real node)
	@$(BIN)/python -m demo $(DEMO_ARGS)

# This does not use $(VENV), in which `sudo make install` would leave files that belong to root.
.PHONY: install
install: ## to run it: installs this commit in /opt/cmkms or, without root, in ~/.local/cmkms
	@PYTHON="$(PYTHON)" release/install_checkout.sh $(INSTALL_ARGS)

##@ After every change

.PHONY: format
format: $(DEV) ## formats the code, and applies ruff's automatic fixes
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

# Every check runs even if an earlier one has failed.
.PHONY: lint
lint: $(DEV) ## checks the style, types, imports, core size, generated code and playbook
	@status=0; check() { echo "$$*"; "$$@" || status=1; }; \
	check $(BIN)/ruff check .; \
	check $(BIN)/ruff format --check .; \
	check $(BIN)/mypy; \
	check $(BIN)/lint-imports; \
	check $(BIN)/python -m tests.repo.structure.core_size; \
	check $(BIN)/python proto/regenerate.py --check; \
	cd configs/ansible && PATH="$(abspath $(BIN)):$$PATH" && check ansible-lint --offline -qq --strict; \
	exit $$status

.PHONY: test
test: $(DEV) ## runs the unit and acceptance tests (under 3 minutes on two cores)
	$(PYTEST) $(AT_ONCE) $(addprefix --ignore=,$(FAULT_SUITES) $(HEAVY_FILES) tests/deploy/packaging)

##@ After a change to...

.PHONY: test-faults
test-faults: $(DEV) ## anything in cmkms/: injects faults into real and simulated clusters, and runs the heavy tests
	$(PYTEST) $(AT_ONCE) $(FAULT_SUITES) $(HEAVY_FILES)

.PHONY: proof
proof: $(DEV) ## the guard, quorum counting or activation: runs the slow safety tests and a soak (hours)
	$(BIN)/python -m tests.sim.campaign --seeds 1-20 --seconds 8
	$(if $(TURN),,$(BIN)/python -m tests.sim.verification)
	$(PYTEST) $(AT_ONCE) -m "(slow or realnode) and not proof" $(if $(TURN),--turn $(TURN))
	$(if $(TURN),,$(PYTEST) -m proof tests/chain/test_soak.py $(if $(SOAK_MINUTES),--soak-minutes $(SOAK_MINUTES)))

.PHONY: realnode
realnode: $(DEV) ## the signer protocol or the relay: tests against real CometBFT nodes (requires Go)
	$(PYTEST) $(AT_ONCE) -m "realnode and not proof"

.PHONY: drills
drills: $(DEV) ## an operator's procedure: runs every pair of them (hours), or one sequence with DRILLS="replace rotate"
	@$(BIN)/python -m tests.process.drills $(DRILLS)

.PHONY: test-install
test-install: $(DEV) ## the packaging or a dependency: builds and installs the packages (requires the package index)
	$(PYTEST) $(AT_ONCE) -m "not slow and not realnode and not proof" tests/deploy/packaging

.PHONY: docs
docs: $(RUNTIME) ## a command, setting, metric, problem or result: regenerates the pages that list them
	$(BIN)/python -m docgen

# One lock covers every supported platform. `make lock LOCK_ARGS=--upgrade` updates the versions.
# The development lock is resolved first and constrains the others, so that a release ships the versions that were tested.
# For packages without a wheel, uv uses the setuptools in $(VENV) instead of fetching another.
LOCK = UV_CUSTOM_COMPILE_COMMAND="make lock" $(BIN)/uv pip compile --quiet --universal --python-version 3.15 \
	--python $(BIN)/python --no-build-isolation --generate-hashes --no-emit-index-url --no-emit-find-links $(LOCK_ARGS)

.PHONY: lock
lock: ## the dependencies in pyproject.toml: regenerates requirements/*.txt
	@test -x $(BIN)/uv || $(MAKE) $(DEV)
	$(LOCK) pyproject.toml --all-extras --group dev -o requirements/dev.txt >/dev/null
	$(LOCK) pyproject.toml --all-extras -c requirements/dev.txt -o requirements/runtime.txt >/dev/null
	$(LOCK) --group build -c requirements/dev.txt -o requirements/build.txt >/dev/null

##@ Before a release

# This does not depend on $(DEV), because the script first checks for root and installs the system packages.
.PHONY: test-all
test-all: ## installs every tool, runs every test, and fails on any skip (requires root, Go and Rust; hours)
	@tests/all.sh $(BIN)/python $(PARTS)

# ------------------------------------------------------------------------- targets that the page on their subject explains

# docs/secrets/README.md
.PHONY: demo-secrets
demo-secrets: $(DEV)
	@$(BIN)/python -m demo.secrets

# docs/design/ARCHITECTURE.md#diagnosis
.PHONY: snapshot
snapshot: $(DEV)
	$(BIN)/python -m tests.support.gallery
	$(BIN)/python -m tests.sim.scenarios

# tests/sim/campaign/README.md
.PHONY: sim
sim: $(DEV)
	@$(BIN)/python -m tests.sim.campaign $(SIM_GIVEN) $(SIM_ARGS)

# tests/chain/README.md
.PHONY: chains
chains: $(DEV)
	$(BIN)/python -m tests.support.binaries minid gnoland
	$(PYTEST) -m realnode tests/chain/test_cosmos_sdk.py tests/chain/test_chain_upgrades.py tests/chain/test_gno.py \
		tests/chain/test_node_move.py

# benchmarks/README.md
.PHONY: bench failover
bench: $(DEV)
	$(BIN)/python benchmarks/sign_latency.py $(BENCH_ARGS)
	$(BIN)/python -m benchmarks.floor
	$(BIN)/python -m benchmarks.startup

failover: $(DEV)
	$(BIN)/python benchmarks/failover.py $(BENCH_ARGS)

# docs/design/spec/README.md
.PHONY: spec
spec: $(RUNTIME)
	$(BIN)/python -m tests.sim.spec $(or $(SPEC_ARGS),--results docs/design/spec/results.json)

# docs/design/proof/README.md
.PHONY: outages results
outages: $(DEV)
	@$(BIN)/python -m tests.chain.outages $(OUTAGES)

results: $(RUNTIME)
	@$(BIN)/python -m release.refresh $(RESULTS); status=$$?; $(BIN)/python -m docgen && exit $$status

# CONTRIBUTING.md#releases
# KEY is an SSH key listed in release/allowed_signers, and defaults to the key that signs commits.
KEY ?= $(shell git config user.signingkey)
DIST ?= dist

.PHONY: dist release
dist: $(DEV)
	@release/make.sh "$(abspath $(BIN))/python" $(DIST)

release: $(DEV)
	@test -n "$(VERSION)" || { echo "specify the version: make release VERSION=0.1.0" >&2; exit 1; }
	@release/make.sh "$(abspath $(BIN))/python" $(DIST) $(VERSION) "$(KEY)"

# CONTRIBUTING.md#getting-started
.PHONY: venv clean help
venv: $(DEV)

clean:
	rm -rf build dist .pytest_cache .mypy_cache .ruff_cache .import_linter_cache .hypothesis .cache
	find . -path ./$(VENV) -prune -o -name __pycache__ -type d -exec rm -rf {} +

help:
	@awk 'BEGIN { FS = ":.*## " } \
		/^##@/ { printf "\n%s\n", substr($$0, 5) } \
		/^[a-z-]+:.*## / { printf "  make %-12s  %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# ---------------------------------------------------------------------------------------------- environments

$(RUNTIME): requirements/runtime.txt requirements/build.txt pyproject.toml requirements/venv.sh
	@PYTHON="$(PYTHON)" requirements/venv.sh $(VENV)
	@echo "Installing the runtime dependencies from requirements/runtime.txt into $(VENV) ..."
	@$(INSTALL) -r requirements/build.txt
	@$(INSTALL) $(FROM_SOURCE) -r requirements/runtime.txt
	@$(PIP_INSTALL) --no-deps --no-build-isolation -e .
	@touch $@

# Most of the tools' modules are never imported, so let Python compile them on demand.
$(DEV): $(RUNTIME) requirements/dev.txt
	@echo "Installing the development tools from requirements/dev.txt into $(VENV) ..."
	@$(INSTALL) $(FROM_SOURCE) --no-compile -r requirements/dev.txt
	@touch $@
